//! Stories of parents and children. Each says what a recovery must do if one shard has lost what follows the cut.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join;
use mainstay_api::temporal::enums::v1::{EventType, ParentClosePolicy as Policy};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::EntityKind;
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use super::calls::{FIRST_TASK_COMPLETED, current_run, settle, start_child};
use super::stage::{ELDERS, Moment, Stage, Story};
use crate::client::POLL_TIMEOUT;
use crate::client::namespace::{pick, retry, succeed};
use crate::violation::{Invariant, ensure};
use crate::worker::commands::complete;

pub(super) fn all(stage: &Stage) -> Vec<Story> {
    let stage = || stage.clone();
    vec![
        cancelled_child_misses_its_end(stage()).boxed(),
        child_ignores_its_end(stage()).boxed(),
        child_is_revived(stage()).boxed(),
        child_was_reset_long_ago(stage()).boxed(),
        child_was_deleted_long_ago(stage()).boxed(),
        reset_leaves_child_behind(stage()).boxed(),
        parent_is_reset_twice(stage(), SecondReset::draw()).boxed(),
        parent_abandons_child_at_once(stage()).boxed(),
        reset_withdraws_start(stage(), Policy::Terminate).boxed(),
        reset_withdraws_start(stage(), Policy::Abandon).boxed(),
        client_takes_id_of_chain(stage()).boxed(),
        child_is_reset_before_answer(stage()).boxed(),
        parent_uses_id_twice(stage()).boxed(),
        parent_moves_before_end_of_child(stage()).boxed(),
        family_shares_shard(stage()).boxed(),
    ]
}

fn any_policy() -> Policy {
    pick(&[Policy::Terminate, Policy::RequestCancel, Policy::Abandon])
}

/// A client's cancel request does not stand for the termination that the child has lost.
async fn cancelled_child_misses_its_end(stage: Stage) {
    let (parent, child) = stage.family("cancelled");

    stage.until(Moment::BeforeCut).await;
    stage
        .calls
        .start_family(&parent, &child, Policy::Terminate)
        .await;
    stage.calls.request_cancel(&child).await;

    stage.until(Moment::Cut).await;
    stage.calls.complete(&parent).await;
}

/// The next run of a child that has ignored its parent's cancel request gets no second one.
async fn child_ignores_its_end(stage: Stage) {
    let (parent, child) = stage.family("ignoring");

    stage.until(Moment::BeforeCut).await;
    stage
        .calls
        .start_family(&parent, &child, Policy::RequestCancel)
        .await;
    stage.calls.complete(&parent).await;
    stage.calls.continue_as_new(&child).await;
}

/// A child that a client has reset after its parent's end is not stopped again.
async fn child_is_revived(stage: Stage) {
    let (parent, child) = stage.family("revived");

    stage.until(Moment::BeforeCut).await;
    stage
        .calls
        .start_family(&parent, &child, Policy::Terminate)
        .await;
    stage.calls.work(&child, Vec::new()).await;
    stage.calls.complete(&parent).await;
    stage
        .calls
        .reset(&current_run(&child), FIRST_TASK_COMPLETED)
        .await;

    // Then no run of the chain says that a reset has made it.
    if draw(0..2) == 0 {
        let revived = stage.calls.run_of(&child).await;
        stage.calls.continue_as_new(&child).await;
        stage.delete_run(revived).await;
    }
}

/// A reset long before the parent's end has not revived the child, which must be stopped.
async fn child_was_reset_long_ago(stage: Stage) {
    let (parent, child) = stage.family("reset-long-ago");
    let policy = pick(&[Policy::Terminate, Policy::RequestCancel]);

    stage.calls.start_family(&parent, &child, policy).await;
    stage.calls.work_and_reset(&child).await;

    stage.until(Moment::BeforeCut).await;
    if draw(0..2) == 0 {
        stage.calls.continue_as_new(&child).await;
    }

    stage.until(Moment::Cut).await;
    stage.calls.complete(&parent).await;
}

/// The child's log proves that it was deleted. It does not begin again, and the operator is told that a parent waits.
async fn child_was_deleted_long_ago(stage: Stage) {
    let (parent, child) = stage.family("deleted");
    stage
        .calls
        .start_family(&parent, &child, any_policy())
        .await;

    stage.until(Moment::EarlyCut).await;
    stage.delete(&child).await;
}

/// A reset does not stop the children that were started behind its reset point.
async fn reset_leaves_child_behind(stage: Stage) {
    let (parent, child) = stage.family("left-behind");

    stage.until(Moment::BeforeCut).await;
    let first_run = stage
        .calls
        .start_family(&parent, &child, Policy::Terminate)
        .await;

    stage.until(Moment::Cut).await;
    stage.calls.reset(&first_run, FIRST_TASK_COMPLETED).await;
}

/// How a parent is reset whose first reset has kept a child.
#[derive(Clone, Copy)]
enum SecondReset {
    /// The run that the first reset has made is reset.
    OfNewRun,
    /// The first run is reset again, so that no run leads to the last one from the second.
    OfFirstRun,
    /// The same, to a point before the child. Only the first run hears of the child's end then.
    BeforeChild,
    /// After that, the second run is reset. The new one waits for the child, although the first knows its end.
    BeforeChildAndBack,
}

impl SecondReset {
    fn draw() -> Self {
        pick(&[
            Self::OfNewRun,
            Self::OfFirstRun,
            Self::BeforeChild,
            Self::BeforeChildAndBack,
        ])
    }
}

/// A lost child that several runs have begins again once. If one of them knows its end, it does so only for an open run.
async fn parent_is_reset_twice(stage: Stage, second_reset: SecondReset) {
    let (parent, child) = stage.family("reset-twice");
    let calls = &stage.calls;

    stage.until(Moment::Cut).await;
    let first_run = calls.start_family(&parent, &child, any_policy()).await;
    calls.work(&parent, Vec::new()).await;
    let with_child = calls
        .last_event(&first_run, EventType::WorkflowTaskCompleted)
        .await;
    calls.reset(&first_run, with_child).await;
    let second_run = calls.run_of(&parent).await;

    match second_reset {
        SecondReset::OfNewRun => calls.reset(&second_run, with_child).await,
        SecondReset::OfFirstRun => calls.reset(&first_run, with_child).await,
        SecondReset::BeforeChild | SecondReset::BeforeChildAndBack => {
            calls.reset(&first_run, FIRST_TASK_COMPLETED).await;
            calls.complete(&child).await;
        }
    }
    if matches!(second_reset, SecondReset::BeforeChildAndBack) {
        calls.reset(&second_run, with_child).await;
    }
}

/// The parent closes with the task that asks for the child, and so never records its start. It begins again all the same,
/// unless its end is known.
async fn parent_abandons_child_at_once(stage: Stage) {
    let (parent, child) = stage.family("abandoned");

    stage.until(Moment::Cut).await;
    stage.calls.start(&parent).await;
    let commands = vec![start_child(&child, Policy::Abandon), complete("done")];
    stage.calls.work(&parent, commands).await;

    if draw(0..2) == 0 {
        stage.calls.complete(&child).await;
    }
}

/// A reset overtakes the answer to a start. That child never begins again, and is stopped by its policy if it has begun.
async fn reset_withdraws_start(stage: Stage, policy: Policy) {
    let (parent, child) = stage.family(&format!("withdrawn-{}", policy as i32));
    let namespace = &stage.calls.0;
    lock(&stage.starts).unfollowed.push(child.clone());

    // By now the other stories have taken their steps, and the logs are not busy.
    stage.until(Moment::AfterSplit).await;
    SimRuntime::sleep(Duration::from_millis(500 * policy as u64)).await;
    let first_run = stage.calls.start(&parent).await;
    let poll = namespace.poll_request(&parent);
    let task = succeed!(namespace, stub.poll_workflow_task_queue, poll, POLL_TIMEOUT);

    let completion = api::RespondWorkflowTaskCompletedRequest {
        namespace: namespace.name.into(),
        task_token: task.task_token,
        commands: vec![start_child(&child, policy)],
        ..Default::default()
    };
    let completing =
        async { succeed!(namespace, stub.respond_workflow_task_completed, completion) };
    let resetting = async {
        SimRuntime::sleep(Duration::from_millis(draw(3..12))).await;
        let reset = stage.calls.reset_request(&first_run, FIRST_TASK_COMPLETED);
        let _may_be_too_early = retry!(namespace, stub.reset_workflow_execution, reset);
    };
    join(completing, resetting).await;
    settle().await;
}

/// A parent that has lost the end of a chain hears it from the last run, and not from the workflow that has the id now.
async fn client_takes_id_of_chain(stage: Stage) {
    let (parent, child) = stage.family("chain");
    let calls = &stage.calls;

    stage.until(Moment::BeforeCut).await;
    calls.start_family(&parent, &child, any_policy()).await;
    let first_run = calls.run_of(&child).await;

    stage.until(Moment::Cut).await;
    calls.continue_as_new(&child).await;
    match draw(0..3) {
        0 => calls.reset(&first_run, FIRST_TASK_COMPLETED).await,
        1 => calls.work_and_reset(&child).await,
        _ => {}
    }
    calls.complete(&child).await;
    calls.start(&child).await;
}

/// A parent that has lost the answer to a start gets the child's first run, and hears of the end of the last one.
async fn child_is_reset_before_answer(stage: Stage) {
    let (parent, child) = stage.family("unanswered");
    let calls = &stage.calls;
    lock(&stage.starts).unanswered.push(child.clone());

    stage.until(Moment::Cut).await;
    calls.start_family(&parent, &child, any_policy()).await;
    if draw(0..2) == 0 {
        return calls.work_and_reset(&child).await;
    }

    // The first run now leads to one that the reset has terminated, and the current one does not know the start.
    let first_run = calls.run_of(&child).await;
    calls.continue_as_new(&child).await;
    calls.reset(&first_run, FIRST_TASK_COMPLETED).await;
    calls.continue_as_new(&child).await;
}

/// A parent that has lost the answer to its first start gets the first child, although the second one is an orphan.
async fn parent_uses_id_twice(stage: Stage) {
    let (parent, child) = stage.family("twice");
    let calls = &stage.calls;
    lock(&stage.starts).unanswered.push(child.clone());

    stage.until(Moment::Cut).await;
    calls.start_family(&parent, &child, any_policy()).await;
    let first_child = calls.run_of(&child).await;
    calls.complete(&child).await;
    calls
        .work(&parent, vec![start_child(&child, any_policy())])
        .await;

    let second_child = calls.run_of(&child).await;
    ensure(
        second_child != first_child,
        Invariant::ShardsAreReconciled,
        || format!("{parent} has asked for a second child, and has got {first_child:?} again"),
    );
}

/// The source of a split has an old copy of the parent, which still waits for the child. That copy starts nothing.
async fn parent_moves_before_end_of_child(stage: Stage) {
    let (parent, child) = stage.family("moved");

    stage.until(Moment::Cut).await;
    stage
        .calls
        .start_family(&parent, &child, any_policy())
        .await;

    stage.until(Moment::AfterSplit).await;
    stage.calls.complete(&child).await;
}

/// One log cannot have lost a half of what it had. A child whose parent is gone is no orphan there, and a start that was
/// refused is not repeated.
async fn family_shares_shard(stage: Stage) {
    let near = |name| stage.id_in(ELDERS, EntityKind::Workflow, name);
    let (parent, child, rival) = (near("parent-near"), near("child-near"), near("rival"));
    let calls = &stage.calls;

    stage.until(Moment::BeforeCut).await;
    calls.start_family(&parent, &child, Policy::Abandon).await;
    stage.delete(&parent).await;

    calls.start(&rival).await;
    let commands = vec![start_child(&child, Policy::Abandon), complete("done")];
    calls.work(&rival, commands).await;
}
