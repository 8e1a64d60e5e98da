//! Commands and reads of shards: the operations of Temporal's `history` service, and of its persistence.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::operations::OpSpec;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use metrics::{Counter, Histogram, counter, histogram};

use super::{ErrorKind, HandleCache, Operation, Role, kind_of};

const ALL: &str = "all";

/// Commands by the name of their operation.
pub(crate) struct Commands(HandleCache<&'static str, Command>);

impl Default for Commands {
    fn default() -> Self {
        Self(HandleCache::new(64))
    }
}

/// A command that is proposed.
struct Command {
    operation: Operation,
    store: Access,
}

impl Commands {
    /// Counts a command that begins.
    pub(crate) fn begin<R: Runtime>(&self, op: Option<&Op>) -> CommandTimer<R> {
        let OpSpec {
            metric: name,
            store_metric: store,
            ..
        } = OpSpec::of(op);
        let command = self.0.get(&name, |_| Command {
            operation: Operation::new(name, Role::History, ALL, ALL),
            store: Access::new("persistence", store, Role::History),
        });
        command.operation.begun();
        CommandTimer {
            command,
            begun: R::Instant::now(),
            error: Some(ErrorKind::CANCELED),
        }
    }
}

/// A command under way. One that is dropped before its end was given up by its caller.
pub(crate) struct CommandTimer<R: Runtime> {
    command: Arc<Command>,
    begun: R::Instant,
    error: Option<ErrorKind>,
}

impl<R: Runtime> CommandTimer<R> {
    /// The command was applied or refused.
    pub(crate) fn end(mut self, error: Option<&Error>) {
        self.error = error.map(kind_of);
    }
}

impl<R: Runtime> Drop for CommandTimer<R> {
    fn drop(&mut self) {
        let took = R::Instant::now() - self.begun;
        self.command.operation.ended(took, self.error);
        self.command.store.ended(
            took,
            self.error
                .is_some_and(|kind| kind.counter == Some(super::errors::FAULT)),
        );
    }
}

/// The store's part of an operation: Temporal's `persistence_*` and `visibility_persistence_*` families.
pub(crate) struct Access {
    requests: Counter,
    latency: Histogram,
    errors: Counter,
}

impl Access {
    fn new(family: &'static str, operation: &'static str, role: Role) -> Self {
        let labels = [("operation", operation), ("service_name", role.name())];
        let names = match family {
            "persistence" => [
                "persistence_requests",
                "persistence_latency",
                "persistence_errors",
            ],
            _ => [
                "visibility_persistence_requests",
                "visibility_persistence_latency",
                "visibility_persistence_errors",
            ],
        };
        let [requests, latency, errors] = names;
        Self {
            requests: counter!(requests, &labels),
            latency: histogram!(latency, &labels),
            errors: counter!(errors, &labels),
        }
    }

    /// The access ended.
    pub(crate) fn ended(&self, took: Duration, failed: bool) {
        self.requests.increment(1);
        self.latency.record(took.as_secs_f64());
        if failed {
            self.errors.increment(1);
        }
    }
}

/// Reads of the store.
pub(crate) struct Reads {
    pub(crate) history: Access,
    pub(crate) execution: Access,
    pub(crate) list: Access,
    pub(crate) count: Access,
}

impl Reads {
    pub(crate) fn new() -> Self {
        Self {
            history: Access::new("persistence", "ReadHistoryBranch", Role::History),
            execution: Access::new("persistence", "GetWorkflowExecution", Role::History),
            list: Access::new("visibility", "ListWorkflowExecutions", Role::Frontend),
            count: Access::new("visibility", "CountWorkflowExecutions", Role::Frontend),
        }
    }
}
