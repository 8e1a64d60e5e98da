//! A steady stream of signals without request ids, each sent once. Only the cluster itself can repeat such a command,
//! when it forwards it again. And since one is always under way, some meet each failover and each step of a split.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use super::namespace::{Namespace, once};
use crate::conventions::workflow_id;
use crate::coverage;
use crate::violation::{Invariant, hold};

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ExactlyOnce {
    /// Each has a connection and a workflow of its own.
    pub senders: u64,
    /// For how long they send.
    pub lasts: Duration,
}

impl ExactlyOnce {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        Self { senders: 3 + prng.below(4), lasts: Duration::from_secs(4 + prng.below(10)) }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        join_all((0..self.senders).map(|number| self.send(namespace.reconnected(), number))).await;
    }

    async fn send(&self, namespace: Namespace, number: u64) {
        let run = namespace.start(namespace.start_request(&workflow_id(number))).await;
        let (until, mut acknowledged) = (trace::now() + self.lasts, Vec::new());
        for name in (0..).map(|signal| format!("signal-{signal}")).take_while(|_| trace::now() < until) {
            coverage::met("signal-without-request-id");
            let signal = namespace.signal_request(&run, &name);
            let request = api::SignalWorkflowExecutionRequest { request_id: String::new(), ..signal };
            match once!(namespace, stub.signal_workflow_execution, request) {
                Ok(_) => acknowledged.push(name),
                Err(status) if namespace.may_retry("signal_workflow_execution", &status) => {}
                Err(status) => namespace.refused("signal_workflow_execution", &status),
            }
            SimRuntime::sleep(Duration::from_millis(draw(0..200))).await;
        }
        namespace.terminate(&run).await;
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for event in namespace.history(&run).await {
            if let Some(Event::WorkflowExecutionSignaledEventAttributes(it)) = event.attributes {
                *counts.entry(it.signal_name).or_default() += 1;
            }
        }
        let lost: Vec<&String> = acknowledged.iter().filter(|name| !counts.contains_key(*name)).collect();
        let repeated: Vec<_> = counts.iter().filter(|(_, count)| **count > 1).collect();
        hold(lost.is_empty() && repeated.is_empty(), Invariant::AcknowledgedEffects, || {
            format!("{run:?} has lost {lost:?}, and has {repeated:?} more than once")
        });
    }
}
