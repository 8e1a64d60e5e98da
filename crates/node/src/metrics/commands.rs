//! Commands and reads of shards: the operations of Temporal's `history` service, and of its persistence.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::log;
use mainstay_api::operations::OpSpec;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use metrics::{Counter, Histogram, counter, histogram};

use super::by_namespace::{ALL, ByNamespace};
use super::{ErrorKind, Operation, Role, kind_of};
use crate::namespace_registry::Registry;

/// The metrics of commands, by their namespace and the name of their operation.
#[derive(Default)]
pub(crate) struct Commands(ByNamespace<&'static str, Command>);

/// The handles for the commands of one operation.
struct Command {
    operation: Operation,
    store: Access,
}

impl Commands {
    /// Counts a command that begins. Its end is recorded when the timer is dropped.
    pub(crate) fn begin<R: Runtime>(
        &self,
        registry: &Registry,
        command: &log::Command,
    ) -> CommandTimer<R> {
        let OpSpec {
            metric: name,
            store_metric: store,
            ..
        } = OpSpec::of(command.op.as_ref());
        let command = self.0.get(registry, &command.namespace_id, &name, |label| {
            let namespace = &label.of_counters;
            let timed = &label.of_histograms;
            Command {
                operation: Operation::new(name, Role::History, namespace, timed),
                store: Access::of_persistence(store, namespace, timed),
            }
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
        let fault = self
            .error
            .filter(|kind| kind.counter == Some(super::errors::FAULT));
        self.command.store.record(took, fault);
    }
}

/// The store's part of an operation: Temporal's `persistence_*` and `visibility_persistence_*` families.
pub(crate) struct Access {
    requests: Counter,
    latency: Histogram,
    errors: Counter,
    /// The labels of `persistence_error_with_type`, apart from the type. Lists have no such counter.
    error_labels: Option<[(&'static str, String); 3]>,
}

impl Access {
    /// `histogram_label` takes the place of `namespace` in the histogram.
    fn of_persistence(operation: &str, namespace: &str, histogram_label: &str) -> Self {
        let labels = |namespace: &str| {
            [
                ("operation", operation.to_owned()),
                ("service_name", Role::History.name().to_owned()),
                ("namespace", namespace.to_owned()),
            ]
        };

        Self {
            requests: counter!("persistence_requests", &labels(namespace)),
            latency: histogram!("persistence_latency", &labels(histogram_label)),
            errors: counter!("persistence_errors", &labels(namespace)),
            error_labels: Some(labels(namespace)),
        }
    }

    fn of_visibility(operation: &'static str) -> Self {
        let labels = [
            ("operation", operation),
            ("service_name", Role::Frontend.name()),
        ];
        Self {
            requests: counter!("visibility_persistence_requests", &labels),
            latency: histogram!("visibility_persistence_latency", &labels),
            errors: counter!("visibility_persistence_errors", &labels),
            error_labels: None,
        }
    }

    /// Counts a read that has ended, with its latency.
    pub(crate) fn ended(&self, took: Duration, failed: bool) {
        self.record(took, failed.then_some(ErrorKind::INTERNAL));
    }

    fn record(&self, took: Duration, fault: Option<ErrorKind>) {
        self.requests.increment(1);
        self.latency.record(took.as_secs_f64());

        let Some(fault) = fault else { return };
        self.errors.increment(1);
        if let Some(labels) = &self.error_labels {
            let mut labels = labels.to_vec();
            labels.push(("error_type", fault.name.to_owned()));
            counter!("persistence_error_with_type", &labels).increment(1);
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
            history: Access::of_persistence("ReadHistoryBranch", ALL, ALL),
            execution: Access::of_persistence("GetWorkflowExecution", ALL, ALL),
            list: Access::of_visibility("ListWorkflowExecutions"),
            count: Access::of_visibility("CountWorkflowExecutions"),
        }
    }
}
