//! Terminates and deletes what the engine fails on: a command that was discarded is proposed again with `force`.

use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, Reply};
use mainstay_api::temporal::workflowservice::v1::TerminateWorkflowExecutionRequest;
use mainstay_base::{Backoff, Knob};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::routing::propose::Execute;

/// How long a command waits for the replicas to confirm an earlier discard.
const VERDICT_WAIT_MAX: Knob<Duration> = Knob::near("routing force: verdict wait max", Duration::from_secs(10));
const BACKOFF: Knob<Backoff> = Knob::new(
    "routing force: backoff",
    Backoff::new(Duration::from_millis(10), Duration::from_secs(1)),
    &[Backoff::new(Duration::from_millis(5), Duration::from_millis(100))],
);

/// Proposes a command that ends its entity, by force if the usual way fails.
pub(super) async fn end_entity<R: Runtime>(node: &Node<R>, mut call: Execute) -> Result<Reply, Error> {
    // All attempts have one id. A replica that applied an earlier one may outvote the leader, and must not end the next run, too.
    match after_verdict(node, &mut call).await {
        Err(Error::Discarded) => {}
        answer => return answer,
    }
    call.command.force = true;
    if let Some(Op::Delete(delete)) = &call.command.op {
        // So that its parent and its children are told. The run may be closed already, or too damaged for it.
        let op = Some(Op::Terminate(TerminateWorkflowExecutionRequest {
            namespace: delete.namespace.clone(),
            workflow_execution: delete.workflow_execution.clone(),
            reason: "Delete workflow execution".into(),
            ..TerminateWorkflowExecutionRequest::default()
        }));
        let mut own = Execute::new(node, call.place, Box::new(Command { op, ..*call.command.clone() }));
        let _terminated = after_verdict(node, &mut own).await;
    }
    after_verdict(node, &mut call).await
}

async fn after_verdict<R: Runtime>(node: &Node<R>, call: &mut Execute) -> Result<Reply, Error> {
    let (begun, mut backoff) = (R::Instant::now(), BACKOFF.get());
    loop {
        let answer = call.clone().submit_once(node).await;
        call.proposal.may_repeat = true;
        match answer {
            Err(Error::DiscardPending) if R::Instant::now() - begun < VERDICT_WAIT_MAX.get() => {
                R::sleep(backoff.advance()).await
            }
            answer => return answer,
        }
    }
}
