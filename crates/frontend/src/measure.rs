//! Calls of clients, counted and timed by operation and namespace: Temporal's `service_*` and `action` families.
//!
//! Handles are kept by namespace, and in it by operation, so that a call costs a look-up and no formatting. Only namespaces that exist get a
//! label: a client that makes names up makes no series.

use std::any::Any;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::workflowservice::v1::GetWorkflowExecutionHistoryRequest;
use mainstay_node::metrics::{
    ErrorKind, HandleCache, OTHER, Operation, Role, Room, command_name, kind_of,
};
use mainstay_node::service::Service;
use mainstay_runtime::{Instant, Runtime};
use metrics::{Counter, counter};

use crate::deadline::Budget;
use crate::method::AnyRequest;
use crate::status::Refusal;

/// How many namespaces have labels of their own, and how many have histograms of their own.
const NAMESPACES: usize = 100;
const NAMESPACES_TIMED: usize = 20;
/// Temporal's label of a namespace that a request does not name, or that does not exist.
const UNKNOWN: &str = "_unknown_";
/// Temporal counts a read of a history that waits for events as this operation, so that alerts on latency can leave it out.
const HISTORY_POLL: &str = "poll_workflow_execution_history";
/// Calls that Temporal counts as actions.
const ACTIONS: [&str; 15] = [
    "CreateSchedule",
    "DeleteSchedule",
    "PatchSchedule",
    "QueryWorkflow",
    "RecordActivityTaskHeartbeat",
    "RecordActivityTaskHeartbeatById",
    "RequestCancelWorkflowExecution",
    "ResetWorkflowExecution",
    "SignalWithStartWorkflowExecution",
    "SignalWorkflowExecution",
    "StartWorkflowExecution",
    "TerminateWorkflowExecution",
    "UpdateSchedule",
    "UpdateWorkflowExecution",
    "ExecuteMultiOperation",
];
/// Commands that Temporal counts as actions.
const ACTION_COMMANDS: [CommandType; 8] = [
    CommandType::ScheduleActivityTask,
    CommandType::StartTimer,
    CommandType::RecordMarker,
    CommandType::StartChildWorkflowExecution,
    CommandType::SignalExternalWorkflowExecution,
    CommandType::UpsertWorkflowSearchAttributes,
    CommandType::ModifyWorkflowProperties,
    CommandType::ContinueAsNewWorkflowExecution,
];

/// The metrics of the calls of one service.
pub(crate) struct Calls {
    /// Names of operations, by their number.
    names: &'static [&'static str],
    prefix: &'static str,
    namespaces: HandleCache<String, InNamespace>,
    unknown: InNamespace,
    timed: Room,
}

/// The handles of one namespace.
struct InNamespace {
    label: String,
    /// The same as `label` if the namespace has histograms of its own, else [`OTHER`].
    histogram_label: String,
    /// By the number of the method, and then [`HISTORY_POLL`]. Each is made at its first call.
    operations: Vec<OnceLock<Call>>,
    commands: HandleCache<CommandType, Counter>,
}

/// The handles of one method in one namespace.
struct Call {
    operation: Operation,
    action: Option<Counter>,
}

impl InNamespace {
    fn new(label: &str, histogram_label: &str, methods: usize) -> Self {
        let operations = (0..=methods).map(|_| OnceLock::new()).collect();
        Self {
            label: label.to_owned(),
            histogram_label: histogram_label.to_owned(),
            operations,
            commands: HandleCache::new(64),
        }
    }
}

/// The counter of one kind of action in a namespace.
fn action(namespace: &str, kind: String) -> Counter {
    counter!("action", "action_type" => kind, "namespace" => namespace.to_owned(), "service_name" => "frontend")
}

impl Calls {
    /// `names` are those of methods, by number; `prefix` goes before each.
    pub(crate) fn new(names: &'static [&'static str], prefix: &'static str) -> Self {
        let unknown = InNamespace::new(UNKNOWN, UNKNOWN, names.len());
        Self {
            names,
            prefix,
            namespaces: HandleCache::new(NAMESPACES),
            unknown,
            timed: Room::new(NAMESPACES_TIMED),
        }
    }

    /// The number under which a request to the method with this number is counted.
    pub(crate) fn number_of(&self, method: usize, request: &dyn AnyRequest) -> usize {
        let request: &dyn Any = request;
        match request.downcast_ref::<GetWorkflowExecutionHistoryRequest>() {
            Some(read) if read.wait_new_event => self.names.len(),
            _ => method,
        }
    }

    /// Counts the beginning of a call in the metrics of its method and namespace. The returned timer records its end.
    ///
    /// `number` is the method's index in `names`. `budget` is the caller's timeout, by which the timer tells an expired
    /// call from a cancelled one.
    pub(crate) fn begin<R: Runtime, S: Service>(
        &self,
        service: &S,
        number: usize,
        namespace: &str,
        Budget(budget): Budget,
    ) -> CallTimer<'_, R> {
        // Only namespaces that exist get metrics of their own, so that made-up names create no series.
        let namespace = self.in_namespace(service, namespace);
        let handles = namespace.as_deref().unwrap_or(&self.unknown);
        if let Some(call) = self.call(handles, number) {
            call.operation.begun();
            // Some methods also count in Temporal's metric `action`.
            if let Some(action) = &call.action {
                action.increment(1);
            }
        }

        CallTimer {
            calls: self,
            namespace,
            number,
            budget,
            begun: R::Instant::now(),
            ended: false,
        }
    }

    /// The handles of a namespace. `None` if there is no namespace of this name.
    fn in_namespace<S: Service>(&self, service: &S, name: &str) -> Option<Arc<InNamespace>> {
        if name.is_empty() || service.namespace(name).is_none() {
            return None;
        }

        Some(self.namespaces.get(name, |name| {
            let name = name.unwrap_or(OTHER);
            InNamespace::new(name, self.timed.own(name), self.names.len())
        }))
    }

    /// The handles of the method with this number in a namespace. `None` if there is no such method.
    fn call<'a>(&self, namespace: &'a InNamespace, number: usize) -> Option<&'a Call> {
        let handles = namespace.operations.get(number)?;
        let name = self.names.get(number).unwrap_or(&HISTORY_POLL);

        Some(handles.get_or_init(|| {
            let name = format!("{}{}", self.prefix, mainstay_api::camel(name));
            let is_action = ACTIONS.contains(&name.as_str());
            Call {
                operation: Operation::new(
                    &name,
                    Role::Frontend,
                    &namespace.label,
                    &namespace.histogram_label,
                ),
                action: is_action.then(|| action(&namespace.label, format!("grpc_{name}"))),
            }
        }))
    }

    /// Counts the actions among a worker's commands, once those are accepted.
    pub(crate) fn commands<S: Service>(&self, service: &S, namespace: &str, kinds: &[CommandType]) {
        let Some(handles) = self.in_namespace(service, namespace) else {
            return;
        };

        for kind in kinds.iter().filter(|kind| ACTION_COMMANDS.contains(kind)) {
            let counter = handles.commands.get(kind, |kind| {
                let name = command_name(kind.copied().unwrap_or_default());
                action(&handles.label, format!("command_{name}"))
            });
            counter.increment(1);
        }
    }
}

/// Times a call that is under way. If it is dropped without [`Self::end`], the call counts as canceled by its caller, or
/// as timed out.
pub(crate) struct CallTimer<'a, R: Runtime> {
    calls: &'a Calls,
    namespace: Option<Arc<InNamespace>>,
    number: usize,
    /// The caller's timeout.
    budget: Option<Duration>,
    begun: R::Instant,
    ended: bool,
}

impl<R: Runtime> CallTimer<'_, R> {
    /// Records the call's answer, and returns how long it took.
    pub(crate) fn end<T>(mut self, answer: &Result<T, Refusal>) -> Duration {
        self.ended = true;
        self.record(answer.as_ref().err().map(kind_of_refusal))
    }

    fn record(&self, kind: Option<ErrorKind>) -> Duration {
        let took = R::Instant::now() - self.begun;
        let namespace = self.namespace.as_deref().unwrap_or(&self.calls.unknown);
        if let Some(call) = self.calls.call(namespace, self.number) {
            call.operation.ended(took, kind);
        }
        took
    }
}

impl<R: Runtime> Drop for CallTimer<'_, R> {
    fn drop(&mut self) {
        if self.ended {
            return;
        }

        let has_timed_out = self
            .budget
            .is_some_and(|budget| R::Instant::now() - self.begun >= budget);
        let kind = if has_timed_out {
            ErrorKind::DEADLINE
        } else {
            ErrorKind::CANCELED
        };
        self.record(Some(kind));
    }
}

fn kind_of_refusal(refusal: &Refusal) -> ErrorKind {
    match refusal {
        Refusal::Error(error) => kind_of(error),
        Refusal::Concealed(error) => kind_of(error),
        Refusal::NamespaceInvalidState { .. } => ErrorKind::NAMESPACE_STATE,
        Refusal::PermissionDenied(_) | Refusal::Denied(_) | Refusal::Unauthorized => {
            ErrorKind::PERMISSION
        }
        Refusal::StandaloneAlreadyStarted { .. } => {
            kind_of(&mainstay_engine::Error::AlreadyExists(String::new()))
        }
        Refusal::MultiOperation(_) => ErrorKind::MULTI,
    }
}
