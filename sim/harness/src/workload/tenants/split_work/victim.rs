//! A workflow in the moving slots, on which a bug of the engine strikes.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::workflowservice::v1 as api;

use super::Site;
use crate::client::namespace::{back_off, once};
use crate::conventions::workflow_id;
use crate::violation::{Invariant, ensure};

/// The bug goes by the workflow id alone, and writers have lower numbers.
const FIRST_NUMBER: u64 = 1_000_000;

#[derive(Clone)]
pub(crate) struct Victim {
    site: Site,
    /// That of its workflow id.
    pub(crate) number: u64,
    run: WorkflowExecution,
}

impl Victim {
    pub(crate) async fn start(
        addresses: Vec<SocketAddr>,
        moving: Range<u32>,
        run_timeout: Option<Duration>,
    ) -> Self {
        let site = Site::register("split-victim", addresses, moving).await;
        let number = (FIRST_NUMBER..).find(|number| site.moves(&workflow_id(*number)));
        let number = number.expect("some slots move");

        let namespace = site.any_node();
        let request = api::StartWorkflowExecutionRequest {
            workflow_run_timeout: run_timeout.and_then(|timeout| timeout.try_into().ok()),
            ..namespace.start_request(&workflow_id(number))
        };
        let run = namespace.start(request).await;
        Self { site, number, run }
    }

    /// Sends a signal once through this node, and returns whether it was acknowledged.
    pub(crate) async fn signal(self, node: usize) -> bool {
        let namespace = &self.site.connections[node];
        let request = namespace.signal_request(&self.run, "struck");
        once!(namespace, stub.signal_workflow_execution, request).is_ok()
    }

    /// The signal that was acknowledged is in the history.
    pub(crate) async fn check_signal(self) {
        let has_signal = self.has(EventType::WorkflowExecutionSignaled).await;
        ensure(has_signal, Invariant::AcknowledgedEffects, || {
            format!("amid a split, {:?} has lost its signal", self.run)
        });
    }

    pub(crate) async fn await_timeout(self) {
        let mut looks = 0;
        while !self.has(EventType::WorkflowExecutionTimedOut).await {
            back_off(&mut looks).await;
        }
    }

    async fn has(&self, kind: EventType) -> bool {
        let history = self.site.any_node().history(&self.run).await;
        history.iter().any(|event| event.event_type() == kind)
    }
}
