//! Commands to the system endpoint of Nexus. Their input is a request, which is validated here as if a client had sent it.

use mainstay_api::log::InvalidInput;
use mainstay_api::temporal::command::v1::{
    Command, ScheduleNexusOperationCommandAttributes, command::Attributes,
};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_nexus::system;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::Frontend;
use super::start::normalise_signal_with_start;
use crate::status::{CallResult, status_of};

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Validates the inputs of all commands to the system endpoint of Nexus, whose operation the server carries out
    /// itself, and replaces them by their normal form. The result is empty if all are valid. Otherwise it has the first
    /// invalid one, for which the workflow task fails.
    pub(super) fn normalise_system_commands(
        &self,
        namespace: &Namespace,
        commands: &mut [Command],
    ) -> CallResult<Vec<InvalidInput>> {
        for (index, command) in (0..).zip(commands) {
            let Some(Attributes::ScheduleNexusOperationCommandAttributes(scheduled)) =
                &mut command.attributes
            else {
                continue;
            };
            if scheduled.endpoint != system::ENDPOINT {
                continue;
            }

            if !self.service.nexus_settings().has_system_endpoint {
                return Err(Error::Unimplemented(system::DISABLED.into()).into());
            }
            if self.service.feature_level() < features::NEXUS {
                let text = "signal with start from a workflow is available once all nodes of the cluster are upgraded";
                return Err(Error::Unimplemented(text.into()).into());
            }

            if let Err(reason) = self.normalise_system_input(namespace, scheduled) {
                return Ok(vec![InvalidInput {
                    command: index,
                    reason,
                }]);
            }
        }
        Ok(Vec::new())
    }

    /// Validates one command's input, which is a signal-with-start, and replaces it by its normal form. The error is the
    /// reason for the failure of the workflow task.
    fn normalise_system_input(
        &self,
        namespace: &Namespace,
        scheduled: &mut ScheduleNexusOperationCommandAttributes,
    ) -> Result<(), String> {
        if !scheduled.nexus_header.is_empty() {
            let field = "ScheduleNexusOperationCommandAttributes.NexusHeader";
            return Err(format!(
                "{field} must be empty when using {} endpoint",
                system::ENDPOINT
            ));
        }

        let mut request = system::read_input(
            &scheduled.service,
            &scheduled.operation,
            scheduled.input.as_ref(),
        )?;
        if !request.namespace.is_empty() && request.namespace != namespace.name {
            let given = &request.namespace;
            let own = &namespace.name;
            return Err(format!(
                "Namespace in request {given:?} does not match namespace in context {own:?}"
            ));
        }
        for (field, is_set) in [
            ("RequestID", !request.request_id.is_empty()),
            ("Links", !request.links.is_empty()),
        ] {
            if is_set {
                return Err(format!("{field} should not be set on the request"));
            }
        }

        normalise_signal_with_start::<R>(
            &mut request,
            namespace,
            self.blobs(namespace),
            self.service.feature_level(),
        )
        .and_then(|()| self.check_skipping(namespace, request.time_skipping_config.as_ref()))
        .map_err(|refusal| status_of(&refusal).message().to_owned())?;

        // Normalising has drawn a request id. The request will get that of the operation instead.
        request.request_id.clear();
        scheduled.input = Some(system::payload_of(&request));
        Ok(())
    }
}
