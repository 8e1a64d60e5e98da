//! Decides which operation tokens of an imported history are trusted, and marks the others
//! (`mainstay_nexus::operation_token` says why).

use std::collections::BTreeSet;

use bytes::Bytes;
use mainstay_access::{Caller, Rights};
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_api::temporal::history::v1::{HistoryEvent, NexusOperationScheduledEventAttributes};
use mainstay_api::time::time_ns;
use mainstay_nexus::operation_token;
use mainstay_node::Service;
use mainstay_runtime::Runtime;
use prost::Message;

use super::Admin;

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Marks the Nexus operation tokens that would let the importer cancel what it could not cancel directly. A handler
    /// cancels whichever workflow a token names, so a marked token is never sent to it.
    ///
    /// Operations that have ended are marked too, since a reset makes them pending again.
    pub(super) fn mark_untrusted_tokens(&self, importer: &Caller, events: &mut [Bytes]) {
        if importer.rights_in_cluster().intersects(Rights::ADMIN) {
            return;
        }

        // The trusted operations, by the IDs of their Scheduled events.
        let mut trusted = BTreeSet::new();
        for encoded in events {
            // An event that does not decode is refused with the rest of the history.
            let Ok(mut event) = HistoryEvent::decode(encoded.clone()) else {
                continue;
            };

            // An imported token is sent only if its endpoint has not changed since the Started event. With a time in
            // the future, it would pass that test even after a change.
            let is_in_future = time_ns(event.event_time.as_ref()) > R::wall_clock().as_nanos();
            match &mut event.attributes {
                Some(Attributes::NexusOperationScheduledEventAttributes(scheduled))
                    if self.may_write_at_handler(importer, scheduled) =>
                {
                    trusted.insert(event.event_id);
                }
                Some(Attributes::NexusOperationStartedEventAttributes(started))
                    if is_in_future || !trusted.contains(&started.scheduled_event_id) =>
                {
                    operation_token::mark_unverified(started);
                    *encoded = event.encode_to_vec().into();
                }
                _ => {}
            }
        }
    }

    /// Whether the importer has the role `write` in the namespace that handles an operation.
    fn may_write_at_handler(
        &self,
        importer: &Caller,
        scheduled: &NexusOperationScheduledEventAttributes,
    ) -> bool {
        let endpoints = self.0.service.nexus_endpoints();

        // A call goes to the endpoint with the event's ID, and after its deletion to the one with the event's name. The
        // importer wrote both, so they must not be two endpoints.
        let Some(endpoint) = endpoints.by_name(&scheduled.endpoint) else {
            return false;
        };
        let names_two_endpoints = endpoints
            .by_id(&scheduled.endpoint_id)
            .is_some_and(|other| other.id != endpoint.id);
        if names_two_endpoints {
            return false;
        }

        // An external endpoint has no namespace.
        let handler = self.0.service.namespace_by_id(&endpoint.namespace_id);
        handler.is_some_and(|handler| importer.rights_in(&handler.name).intersects(Rights::WRITE))
    }
}
