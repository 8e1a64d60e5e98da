//! A burst of starts, signals and lists, each tried once: what is acknowledged has one effect, and what is refused with
//! RESOURCE_EXHAUSTED has none.

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_base::Prng;
use mainstay_sim_runtime::draw;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::client::call;
use crate::client::namespace::{Namespace, ids, once, sorted_ids};
use crate::coverage;
use crate::violation::{Invariant, ensure};

/// The workflows that get the signals.
const TARGETS: [&str; 2] = ["target-0", "target-1"];

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Overload {
    /// Calls at once.
    pub calls: usize,
    /// Connections that they share.
    pub connections: usize,
    /// Of each call. Admission control refuses a call shortly before it.
    pub deadline: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Start,
    Signal,
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Acknowledged,
    Refused,
    Unknown,
}

/// A call of the burst. Its label is the id of the workflow that it starts, or the name of its signal.
struct Sent {
    kind: Kind,
    label: String,
    outcome: Outcome,
}

impl Overload {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let deadline = Duration::from_millis([100, 300, 1_000, 10_000][prng.below(4) as usize]);
        Self {
            calls: 100 + prng.below(201) as usize,
            connections: 1 + prng.below(3) as usize,
            deadline,
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let targets =
            join_all(TARGETS.map(|id| namespace.start(namespace.start_request(id)))).await;
        let connections: Vec<Namespace> = (0..self.connections)
            .map(|_| namespace.reconnected())
            .collect();
        // Connected beforehand, so that the calls arrive together.
        join_all(connections.iter().map(|connection| connection.count(""))).await;
        let burst = (0..self.calls).map(|number| {
            self.send(
                &connections[number % connections.len()],
                &targets[number % TARGETS.len()],
                number,
            )
        });
        let sent = join_all(burst).await;

        let listed = namespace.list("", 100).await;
        let mut effects = ids(&listed);
        effects.retain(|id| !TARGETS.contains(&id.as_str()));
        for target in &targets {
            for event in namespace.history(target).await {
                if let Some(Attributes::WorkflowExecutionSignaledEventAttributes(signal)) =
                    event.attributes
                {
                    effects.push(signal.signal_name);
                }
            }
        }
        sent.iter()
            .filter(|sent| sent.kind != Kind::List)
            .for_each(|sent| sent.check(&effects));

        let mut runs: Vec<WorkflowExecution> = listed
            .into_iter()
            .filter_map(|info| info.execution)
            .collect();
        // A start without an answer may yet arrive. Once it is repeated, it cannot leave a workflow running.
        let pending = sent
            .iter()
            .filter(|sent| sent.kind == Kind::Start && sent.outcome == Outcome::Unknown);
        let pending: Vec<&Sent> = pending
            .filter(|sent| !effects.contains(&sent.label))
            .collect();
        runs.extend(
            join_all(
                pending
                    .iter()
                    .map(|sent| namespace.start(namespace.start_request(&sent.label))),
            )
            .await,
        );
        join_all(runs.iter().map(|run| namespace.terminate(run))).await;
    }

    async fn send(&self, namespace: &Namespace, target: &WorkflowExecution, number: usize) -> Sent {
        let kind = [Kind::Start, Kind::Signal, Kind::Signal, Kind::List][draw(0..4) as usize];
        let (label, mut stub) = (format!("burst-{number}"), namespace.client.stub.clone());
        coverage::met("burst-call");
        let answer = match kind {
            Kind::Start => {
                let send = |it| async move {
                    stub.start_workflow_execution(with_header(namespace, it))
                        .await
                };
                call(self.deadline, namespace.start_request(&label), send)
                    .await
                    .map(drop)
            }
            Kind::Signal => {
                let send = |it| async move {
                    stub.signal_workflow_execution(with_header(namespace, it))
                        .await
                };
                call(
                    self.deadline,
                    namespace.signal_request(target, &label),
                    send,
                )
                .await
                .map(drop)
            }
            Kind::List => self.list_targets(namespace).await,
        };
        let outcome = match answer {
            Ok(()) => Outcome::Acknowledged,
            Err(status) if status.code() == Code::ResourceExhausted => {
                let is_shed = status.message().contains("overloaded");
                coverage::met(if is_shed {
                    "burst-call-shed"
                } else {
                    "burst-call-refused"
                });
                Outcome::Refused
            }
            Err(status) if namespace.may_retry("a call of a burst", &status) => Outcome::Unknown,
            Err(status) => namespace.refused("a call of a burst", &status),
        };
        Sent {
            kind,
            label,
            outcome,
        }
    }

    async fn list_targets(&self, namespace: &Namespace) -> Result<(), Status> {
        let request = namespace.list_request("WorkflowId STARTS_WITH 'target-'", 10);
        let page = once!(
            namespace,
            stub.list_workflow_executions,
            request,
            self.deadline
        )?;
        let listed = sorted_ids(&page.executions);
        // A page with a token may be short.
        ensure(
            listed == TARGETS || !page.next_page_token.is_empty(),
            Invariant::ListsFollowHistories,
            || format!("in a burst, a list of {TARGETS:?} is {listed:?}"),
        );
        Ok(())
    }
}

/// Names the namespace as SDKs do. Only such calls wait in the pre-decode queue.
pub(super) fn with_header<T>(namespace: &Namespace, mut request: Request<T>) -> Request<T> {
    request.metadata_mut().insert(
        "temporal-namespace",
        MetadataValue::from_static(namespace.name),
    );
    request
}

impl Sent {
    fn check(&self, effects: &[String]) {
        let count = effects
            .iter()
            .filter(|effect| **effect == self.label)
            .count();
        let (allowed, invariant) = match self.outcome {
            Outcome::Acknowledged => (1..=1, Invariant::AcknowledgedEffects),
            Outcome::Refused => (0..=0, Invariant::RefusalsHaveNoEffect),
            Outcome::Unknown => (0..=1, Invariant::AcknowledgedEffects),
        };
        ensure(allowed.contains(&count), invariant, || {
            format!(
                "{:?} {} of a burst is {:?}, and took effect {count} times",
                self.kind, self.label, self.outcome
            )
        });
    }
}
