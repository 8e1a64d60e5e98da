//! What the callers and handlers of Nexus operations know of each other after a reconciliation.
//!
//! No operation hangs unnamed: a call or a callback of it is under way, or its handler is running, or the operator is
//! told. And no repair does harm: a handler is started again only if nothing is left of it, and it cannot have been
//! deleted.
//!
//! The evidence is the rows of operations and callbacks before and after the reconciliation, and its findings. Where
//! the skew of clocks leaves open whether something was lost or deleted, either verdict is accepted.

use std::collections::BTreeMap;

use mainstay_api::log::NexusOperationReference;
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::nexus_token_source::Source;
use mainstay_api::record::{
    CallAttempts, CallbackRecord, NexusEndpointRecord, NexusOperationRecord,
    StandaloneActivityRecord, StandaloneOperationRecord,
};
use mainstay_api::temporal::common::v1::callback::Variant;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_base::{Slot, features};
use mainstay_engine::{EntityKey, Row, Table, shard_ns, standalone};
use mainstay_nexus::address::SYSTEM_CALLBACK;
use mainstay_nexus::header::CALLBACK_TOKEN;
use mainstay_nexus::token::SigningKey;
use mainstay_node::SurvivingReplicas;
use mainstay_shard::{METADATA_GROUP, NexusFinding, NexusVerdict, Placement, Shard};
use prost::Message;

use super::{Surviving, must};

const SECOND_NS: i64 = 1_000_000_000;
/// A recovery allows for clocks that are five minutes apart. Within that it must notice a loss.
const LOSS_IS_NOTICED_NS: i64 = 299 * SECOND_NS;
/// Beyond that it must tell a deletion from a loss.
const DELETION_IS_CERTAIN_NS: i64 = 301 * SECOND_NS;

/// Identifies an operation: the caller's namespace and entity, and the request id.
type Key = (String, String, String);

fn key_of(operation: &NexusOperationReference) -> Key {
    let NexusOperationReference {
        namespace_id,
        entity_id,
        request_id,
        ..
    } = operation.clone();
    (namespace_id, entity_id, request_id)
}

/// An operation whose caller waits.
#[derive(Debug)]
struct Pending {
    record: NexusOperationRecord,
    /// When the handler started it, by the clock of the caller's shard.
    started_ns: i64,
    /// The feature level of the caller's shard.
    level: u32,
}

impl Pending {
    fn is_starting(&self) -> bool {
        is_under_way(self.record.start.as_ref())
    }

    fn cancel_attempts(&self) -> Option<&CallAttempts> {
        self.record.cancellation.as_ref()?.attempts.as_ref()
    }

    fn is_cancellation_accepted(&self) -> bool {
        state_of(self.cancel_attempts()) == State::Succeeded
    }
}

/// A completion callback with a valid token of this cluster.
#[derive(Debug)]
struct Callback {
    operation: NexusOperationReference,
    state: State,
    registered_ns: i64,
    /// Whether the handler's workflow or activity is open.
    is_run_open: bool,
    /// Whether that was asked to cancel.
    is_run_canceled: bool,
}

impl Callback {
    fn is_under_way(&self) -> bool {
        matches!(self.state, State::Scheduled | State::BackingOff)
    }

    /// Whether it waits for the end of a handler that is still running.
    fn stands_by(&self) -> bool {
        self.state == State::Standby && self.is_run_open
    }
}

fn state_of(attempts: Option<&CallAttempts>) -> State {
    attempts.map_or(State::Standby, CallAttempts::state)
}

/// Whether a call is being sent, or waits for a retry.
fn is_under_way(attempts: Option<&CallAttempts>) -> bool {
    matches!(state_of(attempts), State::Scheduled | State::BackingOff)
}

/// The pending operations and the callbacks of all namespaces, at one moment.
#[derive(Default)]
pub(crate) struct Operations {
    endpoints: Vec<NexusEndpointRecord>,
    signing_key: SigningKey,
    pending: BTreeMap<Key, Pending>,
    callbacks: BTreeMap<Key, Vec<Callback>>,
}

impl Operations {
    /// Reads the operations and callbacks in the slots that each shard serves.
    pub(crate) fn read(remains: &SurvivingReplicas, table: &Placement) -> Self {
        let metadata = &remains.groups[METADATA_GROUP as usize].shard;
        let (endpoints, secret) = metadata.nexus_endpoints().expect("memory can be read");
        let mut operations = Self {
            endpoints,
            signing_key: SigningKey::new(&secret),
            ..Self::default()
        };

        for group in table.serving() {
            let shard = &remains.groups[group as usize].shard;
            let read = shard.rows(&mut |entity, row, value| {
                let is_wanted = matches!(
                    row.table,
                    Table::NexusOperation
                        | Table::StandaloneOperation
                        | Table::Callback
                        | Table::StandaloneActivity
                );
                if is_wanted && table.group_of(slot_of(&entity)) == group {
                    operations.read_row(shard, &entity, &row, &value);
                }
            });
            read.expect("memory can be read");
        }
        operations
    }

    /// Adds the operation or the callbacks in one row. Operations of closed callers are left out.
    fn read_row(&mut self, shard: &Shard, entity: &EntityKey, row: &Row, value: &[u8]) {
        let run = row
            .run
            .and_then(|run| shard.run(entity, run).expect("memory can be read"));
        let run = run.unwrap_or_default();

        match row.table {
            Table::NexusOperation if run.close_ns == 0 => {
                let record = NexusOperationRecord::decode(value).expect("it decodes");
                let started_ns = shard_ns(&run, record.started_ns);
                self.add_pending(shard, entity, record, started_ns);
            }
            Table::StandaloneOperation => {
                let standalone = StandaloneOperationRecord::decode(value).expect("it decodes");
                if let Some(record) = standalone.operation.filter(|_| standalone.close_ns == 0) {
                    let started_ns = record.started_ns;
                    self.add_pending(shard, entity, record, started_ns);
                }
            }
            Table::Callback => {
                let record = CallbackRecord::decode(value).expect("it decodes");
                self.add_callback(entity, record, run.close_ns == 0, run.cancel_requested);
            }
            Table::StandaloneActivity => {
                let standalone = StandaloneActivityRecord::decode(value).expect("it decodes");
                let is_canceled = standalone.activity.unwrap_or_default().cancel_requested;
                for record in standalone.callbacks {
                    self.add_callback(entity, record, standalone.close_ns == 0, is_canceled);
                }
            }
            _ => {}
        }
    }

    fn add_pending(
        &mut self,
        shard: &Shard,
        caller: &EntityKey,
        record: NexusOperationRecord,
        started_ns: i64,
    ) {
        let key = (
            caller.namespace_id.clone(),
            caller.workflow_id.clone(),
            record.request_id.clone(),
        );
        let pending = Pending {
            record,
            started_ns,
            level: shard.level().expect("memory can be read"),
        };
        self.pending.insert(key, pending);
    }

    /// Adds a callback, unless its token is not one of this cluster or does not allow this handler.
    fn add_callback(
        &mut self,
        handler: &EntityKey,
        record: CallbackRecord,
        is_run_open: bool,
        is_run_canceled: bool,
    ) {
        let Some(Variant::Nexus(target)) = record.callback.and_then(|callback| callback.variant)
        else {
            return;
        };

        let mut headers = target.header.iter();
        let token = headers.find(|(name, _)| name.eq_ignore_ascii_case(CALLBACK_TOKEN));
        let Some(token) = token.and_then(|(_, token)| self.signing_key.verify(token.trim())) else {
            return;
        };

        let is_system_callback = target.url == SYSTEM_CALLBACK;
        if !token
            .handler
            .allows_callback_of(&handler.namespace_id, is_system_callback)
        {
            return;
        }

        let of_operation = self.callbacks.entry(key_of(&token.operation)).or_default();
        of_operation.push(Callback {
            operation: token.operation,
            state: state_of(record.attempts.as_ref()),
            registered_ns: record.registered_ns,
            is_run_open,
            is_run_canceled,
        });
    }

    /// Returns the row of a pending operation.
    pub(crate) fn record_of(&self, operation: &NexusOperationReference) -> &NexusOperationRecord {
        &self.pending[&key_of(operation)].record
    }

    fn callbacks_of(&self, key: &Key) -> &[Callback] {
        self.callbacks.get(key).map_or(&[], Vec::as_slice)
    }

    /// Finds an operation's endpoint by its id, or else by its name.
    fn endpoint_of(&self, pending: &Pending) -> Option<&NexusEndpointRecord> {
        let NexusOperationRecord {
            endpoint,
            endpoint_id,
            ..
        } = &pending.record;
        let by_id = self
            .endpoints
            .iter()
            .find(|candidate| candidate.id == *endpoint_id);
        by_id.or(self
            .endpoints
            .iter()
            .find(|candidate| candidate.name == *endpoint))
    }

    /// Whether a pending Nexus operation ends without an operator's help, if the workers do their part: a callback is
    /// under way or waits for a handler that will end, or the start is yet to reach a handler in this cluster.
    fn goes_on(&self, key: &Key) -> bool {
        let pending = &self.pending[key];
        let callbacks = self.callbacks_of(key);

        // A handler may wait for nothing but its cancellation.
        let will_end = |callback: &Callback| {
            callback.stands_by()
                && (callback.is_run_canceled || !pending.is_cancellation_accepted())
        };
        if callbacks
            .iter()
            .any(|callback| callback.is_under_way() || will_end(callback))
        {
            return true;
        }

        // A handler that knows the request id answers a start with its token, and delivers no result a second time.
        let is_external = self
            .endpoint_of(pending)
            .is_some_and(|endpoint| !endpoint.url.is_empty());
        let is_unstarted = pending.record.started_ns == 0 || pending.is_starting();
        is_unstarted && callbacks.is_empty() && !is_external
    }

    /// Checks the Nexus operations in `remains`, the recovered replicas, after their reconciliation. `self` was read
    /// before it. `findings` name the operations that the operator is told of.
    ///
    /// # Panics
    /// If an operation hangs and no finding names it, a repair does harm, or the operator is misinformed.
    pub(crate) fn check_reconciled(
        &self,
        surviving: &Surviving,
        remains: &SurvivingReplicas,
        table: &Placement,
        findings: &[NexusFinding],
    ) {
        if self.pending.is_empty() && self.callbacks.is_empty() && findings.is_empty() {
            return;
        }

        let verdicts = findings
            .iter()
            .map(|finding| (key_of(&finding.operation), finding.verdict));
        let check = Check {
            surviving,
            remains,
            table,
            before: self,
            after: Self::read(remains, table),
            verdicts: verdicts.collect(),
        };

        for key in self.pending.keys() {
            check.check_pending_operation(key);
        }
        for (key, callbacks) in &self.callbacks {
            if !self.pending.contains_key(key) {
                check.check_handler_without_caller(key, callbacks);
            }
        }
        for key in check.verdicts.keys() {
            let exists = self.pending.contains_key(key) || self.callbacks.contains_key(key);
            must(exists, || format!("{key:?} is named, and does not exist"));
        }
    }
}

fn slot_of(entity: &EntityKey) -> u16 {
    Slot::of(&entity.namespace_id, &entity.workflow_id).get()
}

fn entity(namespace_id: &str, entity_id: &str) -> EntityKey {
    EntityKey {
        namespace_id: namespace_id.into(),
        workflow_id: entity_id.into(),
    }
}

/// The evidence of one reconciliation.
struct Check<'a> {
    surviving: &'a Surviving,
    remains: &'a SurvivingReplicas,
    table: &'a Placement,
    before: &'a Operations,
    after: Operations,
    /// What the reconciliation has told the operator of each operation.
    verdicts: BTreeMap<Key, NexusVerdict>,
}

impl Check<'_> {
    fn shard_of(&self, entity: &EntityKey) -> &Shard {
        &self.remains.groups[self.table.group_of(slot_of(entity)) as usize].shard
    }

    /// Reports a violation with all that is known of an operation, unless `holds`.
    fn require(&self, key: &Key, holds: bool, problem: &str) {
        must(holds, || {
            format!(
                "{problem}: {key:?} is reported as {:?}. It was {:?} with {:?}, and is {:?} with {:?}",
                self.verdicts.get(key),
                self.before.pending.get(key),
                self.before.callbacks_of(key),
                self.after.pending.get(key),
                self.after.callbacks_of(key),
            )
        });
    }

    /// Checks that a Nexus operation which was pending before the reconciliation goes on, or else is reported to the
    /// operator as undecided. A repair of it must have been needed, and must be reported.
    fn check_pending_operation(&self, key: &Key) {
        let verdict = self.verdicts.get(key).copied();
        self.require(
            key,
            self.after.pending.contains_key(key),
            "a repair has ended an operation",
        );

        if verdict == Some(NexusVerdict::Undecided) {
            self.require(
                key,
                !self.before.goes_on(key),
                "the operator is to end a healthy caller",
            );
        } else {
            self.require(
                key,
                self.after.goes_on(key),
                "a Nexus operation hangs unnamed",
            );
        }

        let repair = self.repair_of(key);
        let reported = verdict.filter(|verdict| *verdict != NexusVerdict::Undecided);
        self.require(
            key,
            repair == reported,
            "the operator is misinformed about a repair",
        );

        if repair.is_some() {
            // The result that the caller had accepted goes before that of a handler which was reset since.
            let callbacks = self.before.callbacks_of(key);
            let was_delivered = callbacks
                .iter()
                .any(|callback| callback.state == State::Succeeded);
            self.require(
                key,
                was_delivered || !self.before.goes_on(key),
                "a repair is needless",
            );
        }
        if matches!(
            repair,
            Some(NexusVerdict::StartedAgain | NexusVerdict::CancellationSentAgain)
        ) {
            self.check_repeated_call(key);
        }
        if repair == Some(NexusVerdict::StartedAgain) {
            self.check_repeated_start(key);
        }
    }

    /// Returns the repair of an operation that its rows show.
    fn repair_of(&self, key: &Key) -> Option<NexusVerdict> {
        let before = &self.before.pending[key];
        let after = &self.after.pending[key];
        let deliveries = |operations: &Operations| {
            let callbacks = operations.callbacks_of(key).iter();
            callbacks.filter(|callback| callback.is_under_way()).count()
        };

        if after.is_starting() && !before.is_starting() {
            Some(NexusVerdict::StartedAgain)
        } else if is_under_way(after.cancel_attempts()) && !is_under_way(before.cancel_attempts()) {
            Some(NexusVerdict::CancellationSentAgain)
        } else if deliveries(&self.after) > deliveries(self.before) {
            Some(NexusVerdict::ResultSentAgain)
        } else {
            None
        }
    }

    /// Checks a repair that sends a start or a cancellation again.
    fn check_repeated_call(&self, key: &Key) {
        let before = &self.before.pending[key];
        let after = &self.after.pending[key];

        let is_understood = after.level >= features::REPEATED_NEXUS_CALLS;
        self.require(
            key,
            is_understood,
            "the replicas of two releases would diverge",
        );

        // If the cancellation was accepted before, the caller's history has that answer already. It must then be
        // marked as repeated, so that it gets no second event.
        let mut cancellation = after.record.cancellation.iter();
        let is_silent = cancellation.any(|cancellation| cancellation.is_repeated);
        let is_answered_once = is_silent || !before.is_cancellation_accepted();
        self.require(
            key,
            is_answered_once,
            "a cancellation would be answered twice",
        );
    }

    /// Checks that a start is sent again only if its handler is lost. The simulator's handlers give the id of their
    /// workflow or activity as the token.
    fn check_repeated_start(&self, key: &Key) {
        let pending = &self.after.pending[key];
        let NexusOperationRecord {
            token, request_id, ..
        } = &pending.record;

        let awaits_handler = !is_under_way(pending.cancel_attempts());
        self.require(key, awaits_handler, "a cancellation may overtake the start");

        let has_callback = !self.before.callbacks_of(key).is_empty();
        self.require(key, !has_callback, "a handler that has survived runs twice");

        let endpoint = self.before.endpoint_of(pending);
        let target_id = endpoint.map_or("", |endpoint| &endpoint.namespace_id);
        let source = pending
            .record
            .token_source
            .clone()
            .unwrap_or_default()
            .source;
        let is_same = source == Some(Source::NamespaceId(target_id.into()));
        self.require(
            key,
            is_same,
            "the start goes to another handler, or to one outside of the cluster",
        );

        // A handler without a callback may have started a workflow in either namespace.
        let (caller_namespace_id, ..) = key;
        for workflow in [entity(target_id, token), entity(caller_namespace_id, token)] {
            let run = self.shard_of(&workflow).run_of_start(&workflow, request_id);
            let has_run = run.expect("memory can be read").is_some();
            self.require(key, !has_run, "a handler that has survived runs twice");
        }

        // The handler counts as deleted, and not as lost, if the surviving log goes on long enough after its start.
        // An activity has a slot of its own.
        let activity_id = mainstay_base::EntityKind::Activity.entity_id(token);
        let may_be_lost = [token, &activity_id].into_iter().any(|entity_id| {
            let slot = slot_of(&entity(target_id, entity_id));
            let complete_until_ns = self.surviving.complete_until_ns(slot, self.table);
            complete_until_ns <= pending.started_ns + DELETION_IS_CERTAIN_NS
        });
        self.require(key, may_be_lost, "a handler that was deleted runs twice");
    }

    /// Checks that the operator is told of an operation that its caller has lost. The caller asks for it again, and the
    /// handler may do the work twice.
    fn check_handler_without_caller(&self, key: &Key, callbacks: &[Callback]) {
        let (namespace_id, entity_id, _) = key;
        let slot = slot_of(&entity(namespace_id, entity_id));
        let complete_until_ns = self.surviving.complete_until_ns(slot, self.table);
        let group = self.table.group_of(slot) as usize;
        let end_ns = self.remains.groups[group].end_ns.max(complete_until_ns);

        // These callbacks are for operations that their caller does not know. Unless the caller's log goes on well past
        // their registration, the operation counts as lost and needs a finding.
        let mut unknown = callbacks
            .iter()
            .filter(|callback| !self.is_known(&callback.operation));
        match self.verdicts.get(key) {
            None => {
                let is_lost =
                    unknown.any(|callback| end_ns <= callback.registered_ns + LOSS_IS_NOTICED_NS);
                self.require(key, !is_lost, "a forgotten operation is not named");
            }
            Some(verdict) => {
                let is_right = *verdict == NexusVerdict::Forgotten && unknown.next().is_some();
                self.require(key, is_right, "an operation that has ended is named");
            }
        }
    }

    /// Whether the caller has a record of an operation, pending or not.
    fn is_known(&self, operation: &NexusOperationReference) -> bool {
        let caller = entity(&operation.namespace_id, &operation.entity_id);
        let shard = self.shard_of(&caller);
        let run = operation.run_id.parse().expect("the cluster has signed it");

        if operation.scheduled_event_id == 0 {
            let record = shard.record::<StandaloneOperationRecord>(&caller, &standalone::row(run));
            return record.expect("memory can be read").is_some();
        }

        let event = shard.event(&caller, run, operation.scheduled_event_id);
        matches!(
            event.expect("memory can be read").and_then(|event| event.attributes),
            Some(Event::NexusOperationScheduledEventAttributes(scheduled))
                if scheduled.request_id == operation.request_id
        )
    }
}
