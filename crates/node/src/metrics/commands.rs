//! Commands and reads of shards: the operations of Temporal's `history` service, and of its persistence.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::operations::OpSpec;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use metrics::{Counter, Histogram, counter, histogram};

use super::{ErrorKind, HandleCache, Operation, Role, kind_of};

/// The namespace label of commands, which are not counted by namespace.
const ALL: &str = "all";

/// The metrics of commands, by the name of their operation.
pub(crate) struct Commands(HandleCache<&'static str, Command>);

impl Default for Commands {
    fn default() -> Self {
        Self(HandleCache::new(64))
    }
}

/// The handles for the commands of one operation.
struct Command {
    operation: Operation,
    store: Access,
}

impl Commands {
    /// Counts a command that begins. Its end is recorded when the timer is dropped.
    pub(crate) fn begin<R: Runtime>(&self, op: Option<&Op>) -> CommandTimer<R> {
        let OpSpec {
            metric: name,
            store_metric: store,
            ..
        } = OpSpec::of(op);
        let command = self.0.get(&name, |_| Command {
            operation: Operation::new(name, Role::History, ALL, ALL),
            store: Access::new(PERSISTENCE, store, Role::History),
        });

        command.operation.begun();
        CommandTimer {
            command,
            begun: R::Instant::now(),
            error: Some(ErrorKind::CANCELED),
        }
    }
}

/// Times a command that is under way. If it is dropped without [`Self::end`], the command counts as canceled by its caller.
pub(crate) struct CommandTimer<R: Runtime> {
    command: Arc<Command>,
    begun: R::Instant,
    error: Option<ErrorKind>,
}

impl<R: Runtime> CommandTimer<R> {
    /// Records that the command was applied, or failed with this error.
    pub(crate) fn end(mut self, error: Option<&Error>) {
        self.error = error.map(kind_of);
    }
}

impl<R: Runtime> Drop for CommandTimer<R> {
    fn drop(&mut self) {
        let took = R::Instant::now() - self.begun;
        self.command.operation.ended(took, self.error);

        // A refusal for which the caller is to blame is no error of the store.
        let is_server_fault = self
            .error
            .is_some_and(|kind| kind.counter == Some(super::errors::FAULT));
        self.command.store.ended(took, is_server_fault);
    }
}

/// The store's part of an operation: Temporal's `persistence_*` and `visibility_persistence_*` families.
pub(crate) struct Access {
    requests: Counter,
    latency: Histogram,
    errors: Counter,
}

/// The names of the metrics of one family.
struct Family {
    requests: &'static str,
    latency: &'static str,
    errors: &'static str,
}

const PERSISTENCE: Family = Family {
    requests: "persistence_requests",
    latency: "persistence_latency",
    errors: "persistence_errors",
};
const VISIBILITY: Family = Family {
    requests: "visibility_persistence_requests",
    latency: "visibility_persistence_latency",
    errors: "visibility_persistence_errors",
};

impl Access {
    fn new(family: Family, operation: &'static str, role: Role) -> Self {
        let labels = [("operation", operation), ("service_name", role.name())];
        let Family {
            requests,
            latency,
            errors,
        } = family;
        Self {
            requests: counter!(requests, &labels),
            latency: histogram!(latency, &labels),
            errors: counter!(errors, &labels),
        }
    }

    /// Counts an access that has ended, with its latency.
    pub(crate) fn ended(&self, took: Duration, failed: bool) {
        self.requests.increment(1);
        self.latency.record(took.as_secs_f64());
        if failed {
            self.errors.increment(1);
        }
    }
}

/// The metrics of each kind of read of the store.
pub(crate) struct Reads {
    pub(crate) history: Access,
    pub(crate) execution: Access,
    pub(crate) list: Access,
    pub(crate) count: Access,
}

impl Reads {
    pub(crate) fn new() -> Self {
        Self {
            history: Access::new(PERSISTENCE, "ReadHistoryBranch", Role::History),
            execution: Access::new(PERSISTENCE, "GetWorkflowExecution", Role::History),
            list: Access::new(VISIBILITY, "ListWorkflowExecutions", Role::Frontend),
            count: Access::new(VISIBILITY, "CountWorkflowExecutions", Role::Frontend),
        }
    }
}
