//! What follows when a command is discarded. Its caller is told so only after the verdict. If it terminates or deletes, it is
//! proposed again with `force`.

use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, Reply};
use mainstay_api::temporal::workflowservice::v1::TerminateWorkflowExecutionRequest;
use mainstay_base::{Backoff, Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};

use crate::groups;
use crate::node::Node;
use crate::routing::propose::Execute;

/// How long a command waits for the replicas to confirm a discard. A node that has forwarded it waits for 10 s, and must hear the reason.
const VERDICT_WAIT_MAX: Knob<Duration> = Knob::near(
    "routing discarded: verdict wait max",
    Duration::from_secs(8),
);
/// The pauses between two checks for the verdict.
const BACKOFF: Knob<Backoff> = Knob::new(
    "routing discarded: backoff",
    Backoff::new(Duration::from_millis(10), Duration::from_secs(1)),
    &[Backoff::new(
        Duration::from_millis(5),
        Duration::from_millis(100),
    )],
);

/// Waits for the verdict on a command that has failed in apply and was discarded, while this node led in `epoch`. The
/// verdict is the replicas' agreement that it failed for them too. Returns the error for the command's caller.
///
/// Until the verdict another replica may have applied the command, and a caller who is told that it was discarded
/// would send it again under a new id. So only a verdict leads to [`Error::Discarded`].
pub(super) async fn await_verdict<R: Runtime>(
    node: &Node<R>,
    group: u32,
    epoch: Option<u64>,
) -> Error {
    let begun = R::Instant::now();
    let mut backoff = BACKOFF.get();
    let mut awaited = None;

    loop {
        let record = groups::discards(node, group)
            .ok()
            .and_then(|replica| replica.discards);
        // The epoch is checked after the read, since the rows of another epoch may be those of another replica.
        let Some(record) =
            record.filter(|_| epoch.is_some() && groups::epoch_as_leader(node, group) == epoch)
        else {
            return if node.is_single_node() {
                without_verdict()
            } else {
                Error::Moved
            };
        };

        // The command's entry is the last unconfirmed one at the first check, or an earlier one. Later discards must
        // not delay the response.
        let index = *awaited
            .get_or_insert_with(|| record.unconfirmed.last().map_or(0, |entry| entry.index));
        if record.confirmed_through >= index {
            return Error::Discarded;
        }
        if begun.elapsed() >= VERDICT_WAIT_MAX.get() || node.is_stopped() {
            return without_verdict();
        }

        sometimes!("isolation: caller waits for a verdict");
        R::sleep(backoff.advance()).await;
    }
}

/// The error for a discarded command whose outcome is still open.
fn without_verdict() -> Error {
    let text = "the leader failed to apply this command, and the replicas have not confirmed that yet, so it may still take effect";
    Error::Unavailable(format!("{text}; try again"))
}

/// Proposes a command that terminates or deletes its entity. If it fails in apply and is discarded, it is proposed
/// again with `force`, with which apply does not read the entity's pending items.
pub(super) async fn end_entity<R: Runtime>(
    node: &Node<R>,
    mut call: Execute,
) -> Result<Reply, Error> {
    // All attempts have one command id. A leader of an earlier release reports a discard before the replicas have
    // agreed on it, and a replica that applied that attempt must not end the next run, too.
    match after_verdict(node, &mut call).await {
        Err(Error::Discarded) => {}
        answer => return answer,
    }

    call.command.force = true;
    if let Some(Op::Delete(delete)) = &call.command.op {
        // Terminate the run first, so that its parent and its children are told. The result is ignored: the run may be
        // closed already, or too damaged for it.
        let op = Some(Op::Terminate(TerminateWorkflowExecutionRequest {
            namespace: delete.namespace.clone(),
            workflow_execution: delete.workflow_execution.clone(),
            reason: "Delete workflow execution".into(),
            ..TerminateWorkflowExecutionRequest::default()
        }));
        let mut terminate = Execute::new(
            node,
            call.place,
            Box::new(Command {
                op,
                ..*call.command.clone()
            }),
        );
        let _terminated = after_verdict(node, &mut terminate).await;
    }

    after_verdict(node, &mut call).await
}

/// Submits a command, and retries it for up to [`VERDICT_WAIT_MAX`] while its entity waits for a verdict.
async fn after_verdict<R: Runtime>(node: &Node<R>, call: &mut Execute) -> Result<Reply, Error> {
    let begun = R::Instant::now();
    let mut backoff = BACKOFF.get();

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
