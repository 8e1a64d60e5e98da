//! Lost messages between parents and children.

use mainstay_api::log::repair_relation::Kind;
use mainstay_api::record::{ChildRecord, RunRecord};
use mainstay_api::temporal::enums::v1::{
    ParentClosePolicy as Policy, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_base::RunId;
use mainstay_engine::{HISTORY_SERVICE, child_row, request_id_of_child, shard_ns};
use mainstay_storage::StorageError;

use super::{Loss, Remedy, ScannedRun, Search, Suspicion};
use crate::relatives::{
    Home, StopOrder, event, has_missed_stop, is_in_outbox, is_superseded, last_of_chain,
};

/// The state of a chain of runs, for an entity that waits for its end.
pub(super) enum ChainState {
    /// This run is open.
    Open(RunId, RunRecord),
    /// This run has ended the chain, and has reported that.
    Ended(RunId, RunRecord),
    /// A reset to another chain has terminated it, which reports nothing.
    Superseded,
    /// Its last run is erased.
    Gone,
}

impl ChainState {
    /// Follows the chain that begins with the run `first` to its last retained run.
    pub(super) fn of(home: &Home<'_>, first: RunId) -> Result<Self, StorageError> {
        let Some((last, record)) = last_of_chain(home, first)? else {
            return Ok(Self::Gone);
        };

        Ok(if record.close_ns == 0 {
            Self::Open(last, record)
        } else if !home.details(last)?.successor_run_id.is_empty() {
            Self::Gone
        } else if is_superseded(home, last, &record)? {
            Self::Superseded
        } else {
            Self::Ended(last, record)
        })
    }
}

impl Search<'_> {
    /// Compares a parent's record of a child with the child itself, and reports a message between them that was lost:
    /// the start, the parent close policy, the permission to begin, or the child's end.
    ///
    /// A home is an entity with its shard. A suspicion is reported unless a message in an outbox or a lagging replica
    /// may explain it. Its `sent_task_id` serves to rule out lag, and is `None` if the rows do not show when the
    /// message was sent.
    pub(super) fn compare_child(
        &mut self,
        parent: &ScannedRun<'_>,
        child: &ChildRecord,
    ) -> Result<(), StorageError> {
        let is_parent_open = parent.record.close_ns == 0;
        // The record has no run id until the child's start is answered.
        if is_parent_open && child.run_id.is_empty() {
            return self.check_start(parent, child);
        }
        if child.closed.is_some() {
            return Ok(());
        }

        // If no replica here serves the child, `home_of` counts the case as undecided.
        let Some(child_home) = self.home_of(&parent.home, &child.workflow_id) else {
            return Ok(());
        };
        let first = match child.run_id.parse() {
            Ok(first) => Some(first),
            // A closed parent does not record the answer to a start. If there is no such child, its
            // start may also have been withdrawn or refused.
            Err(_) => {
                let request_id =
                    request_id_of_child(&parent.record.run_id, child.initiated_event_id);
                child_home
                    .shard
                    .run_of_start(&child_home.entity, &request_id)?
            }
        };
        let Some(first) = first else {
            return Ok(());
        };

        // The chain is the child's first run and its successors. It is `Gone` if its last run is erased.
        match ChainState::of(&child_home, first)? {
            ChainState::Open(last, record) => {
                self.compare_open_child(parent, child, &child_home, last, &record)
            }
            ChainState::Ended(last, record) if is_parent_open => {
                self.suspect_end(parent, child, &child_home, last, &record)
            }
            ChainState::Gone if is_parent_open => self.suspect(Suspicion {
                sender: &child_home,
                receiver: &parent.home,
                sent_task_id: None,
                loss: Loss::MissingChild,
                text: format!(
                    "workflow {:?} waits for its child {:?}, which no longer exists",
                    parent.home.entity.workflow_id, child.workflow_id
                ),
                remedy: Remedy::new(
                    &parent.home,
                    Kind::AskChild,
                    parent.id,
                    child.initiated_event_id,
                ),
            }),
            _ => Ok(()),
        }
    }

    /// Reports an unanswered child start that is not in the outbox. Both are rows of the parent's shard, so no lag can explain that.
    fn check_start(
        &mut self,
        parent: &ScannedRun<'_>,
        child: &ChildRecord,
    ) -> Result<(), StorageError> {
        if is_in_outbox(&parent.home, child.sequence)? {
            return Ok(());
        }

        let text = format!(
            "workflow {:?} waits for the start of its child {:?}",
            parent.home.entity.workflow_id, child.workflow_id
        );
        let remedy = Remedy::new(
            &parent.home,
            Kind::ResendStart,
            parent.id,
            child.initiated_event_id,
        );
        self.report(&parent.home, Loss::ChildStart, text, Some(remedy));
        Ok(())
    }

    /// Checks that a child whose run `last` is open has got the message that it is due: its parent's close policy, or
    /// else its release, which says that the parent has recorded the start and the first workflow task may run.
    fn compare_open_child(
        &mut self,
        parent: &ScannedRun<'_>,
        child: &ChildRecord,
        child_home: &Home<'_>,
        last: RunId,
        record: &RunRecord,
    ) -> Result<(), StorageError> {
        // A run that a reset has made shares the children of its base, but only the base releases
        // and closes them.
        if child_home.details(last)?.parent_run_id != parent.record.run_id {
            return Ok(());
        }

        // A reset takes back the starts that are not recorded, and leaves the other children alone.
        let is_recorded = !child.run_id.is_empty();
        let must_stop = parent.record.close_ns != 0
            && child.policy() != Policy::Abandon
            && !(is_recorded && may_be_superseded(parent)?);
        if must_stop {
            return self.suspect_close(parent, child, child_home, last);
        }
        if !record.awaits_parent {
            return Ok(());
        }

        // The task id of the event that recorded the start shows when the release was sent, and so whether the child's
        // replica merely lags. Without that event it is `None`, and the case may stay undecided.
        let sent_task_id = match child.started_event_id {
            0 => None,
            event_id => task_id_of(&parent.home, parent.id, event_id)?,
        };
        self.suspect_release(&parent.home, child_home, last, sent_task_id)
    }

    /// Suspects a lost `CloseChild`, if the parent closed in this cluster and the child shows no sign of its parent
    /// close policy. A suspicion is reported unless a message in an outbox or a lagging replica explains it.
    fn suspect_close(
        &mut self,
        parent: &ScannedRun<'_>,
        child: &ChildRecord,
        child_home: &Home<'_>,
        last: RunId,
    ) -> Result<(), StorageError> {
        let (order, verb) = match child.policy() {
            Policy::RequestCancel => (StopOrder::Cancel, "cancelled"),
            _ => (StopOrder::Terminate, "terminated"),
        };
        let closed_ns = shard_ns(&parent.record, parent.record.close_ns);
        let has_closed_here = closed_ns > parent.namespace.migrated_until_ns;
        if !has_closed_here || !has_missed_stop(child_home, last, order, closed_ns)? {
            return Ok(());
        }

        // The task id of the parent's last event shows when the message was sent. But if the start was not recorded,
        // its late answer may have sent the message, and that writes no event.
        let sent_task_id = if child.run_id.is_empty() {
            None
        } else {
            task_id_of(&parent.home, parent.id, parent.record.next_event_id - 1)?
        };
        self.suspect(Suspicion {
            sender: &parent.home,
            receiver: child_home,
            sent_task_id,
            loss: Loss::ParentClose,
            text: format!(
                "workflow {:?} was not {verb} when its parent {:?} closed",
                child.workflow_id, parent.home.entity.workflow_id
            ),
            remedy: Remedy::new(
                &parent.home,
                Kind::CloseChild,
                parent.id,
                child.initiated_event_id,
            ),
        })
    }

    /// Suspects a lost `ReleaseChild`, for a child that still waits for its first workflow task.
    fn suspect_release(
        &mut self,
        parent_home: &Home<'_>,
        child_home: &Home<'_>,
        child_run: RunId,
        sent_task_id: Option<i64>,
    ) -> Result<(), StorageError> {
        self.suspect(Suspicion {
            sender: parent_home,
            receiver: child_home,
            sent_task_id,
            loss: Loss::ChildRelease,
            text: format!(
                "workflow {:?}, a child of {:?}, never got its first workflow task",
                child_home.entity.workflow_id, parent_home.entity.workflow_id
            ),
            remedy: Remedy::new(child_home, Kind::Release, child_run, 0),
        })
    }

    /// Suspects a lost `ChildClosed`, for a child whose chain has ended with the run `last` while its parent still
    /// waits. `record` is that of `last`, and `child_home` is the child with its shard.
    ///
    /// The suspicion is reported with a remedy, unless a message in an outbox or a lagging replica may explain it.
    fn suspect_end(
        &mut self,
        parent: &ScannedRun<'_>,
        child: &ChildRecord,
        child_home: &Home<'_>,
        last: RunId,
        record: &RunRecord,
    ) -> Result<(), StorageError> {
        let details = child_home.details(last)?;
        if !record.is_child || details.parent_workflow_id != parent.home.entity.workflow_id {
            return Ok(());
        }

        // A child reports to the run that started it. After a reset that run may be erased, so the
        // run that waits now must ask.
        let reports_to_this_run = details.parent_run_id == parent.record.run_id;
        // `sent_task_id` is the task id of the child's last event, which shows when the message was sent. It serves to
        // test whether the parent's replica has caught up with that message. With `None` that cannot be tested, so the
        // case stays undecided wherever the replica could lag.
        let (remedy, sent_task_id) = if reports_to_this_run {
            let task_id = task_id_of(child_home, last, record.next_event_id - 1)?;
            // The 0 is in place of an event id, which this kind of remedy does not need.
            (Remedy::new(child_home, Kind::TellEnd, last, 0), task_id)
        } else {
            let event_id = child.initiated_event_id;
            (
                Remedy::new(&parent.home, Kind::AskChild, parent.id, event_id),
                None,
            )
        };

        self.suspect(Suspicion {
            sender: child_home,
            receiver: &parent.home,
            sent_task_id,
            loss: Loss::ChildEnd,
            text: format!(
                "workflow {:?} waits for its child {:?}, which has ended",
                parent.home.entity.workflow_id, child.workflow_id
            ),
            remedy,
        })
    }

    /// Finds a child that still waits for its release (the permission to begin) from a parent which has no
    /// row of it, mostly because the parent's retention has ended. The others are found from their parent's side.
    pub(super) fn compare_parent(&mut self, child: &ScannedRun<'_>) -> Result<(), StorageError> {
        if !child.record.awaits_parent || child.record.close_ns != 0 {
            return Ok(());
        }

        // An orphan is a child whose parent forgot it in a quorum loss. It rightly waits until the parent starts it
        // again.
        let details = child.home.details(child.id)?;
        if details.is_orphan {
            return Ok(());
        }
        let Ok(parent_run) = details.parent_run_id.parse() else {
            return Ok(());
        };
        let Some(parent_home) = self.home_of(&child.home, &details.parent_workflow_id) else {
            return Ok(());
        };

        let row = child_row(parent_run, details.parent_initiated_event_id);
        let child_record: Option<ChildRecord> =
            parent_home.shard.record(&parent_home.entity, &row)?;
        if child_record.is_some() {
            return Ok(());
        }
        // With `None`, the time at which the release was sent is unknown. The case then stays undecided wherever the
        // child's replica could lag.
        self.suspect_release(&parent_home, &child.home, child.id, None)
    }

    /// Reports a child that an imported run has recorded as terminated, although it was not. Such a run asks
    /// after its children, and takes an inquiry that is acknowledged without an answer to mean that the child is gone.
    pub(super) fn compare_terminated_child(
        &mut self,
        parent: &ScannedRun<'_>,
        workflow_id: &str,
        run: RunId,
    ) -> Result<(), StorageError> {
        let Some(child_home) = self.home_of(&parent.home, workflow_id) else {
            return Ok(());
        };
        let Some(record) = child_home.shard.run(&child_home.entity, run)? else {
            return Ok(());
        };
        let is_its_child =
            child_home.details(run)?.parent_workflow_id == parent.home.entity.workflow_id;
        if !is_its_child || record.status() == Status::Terminated {
            return Ok(());
        }

        // On a replica that lags, an open run may yet be terminated. No time of sending is known here (`None`), so the
        // check passes only where the replica cannot lag behind the parent's.
        if record.close_ns == 0 && !self.has_caught_up(&parent.home, &child_home, None)? {
            self.undecided.lagging += 1;
            return Ok(());
        }

        let text = format!(
            "the imported workflow {:?} has recorded its child {workflow_id:?} as terminated, which it was not",
            parent.home.entity.workflow_id
        );
        self.report(&parent.home, Loss::ChildInquiry, text, None);
        Ok(())
    }
}

/// Whether a reset or an import may have taken the place of a closed run, whose children then live
/// on.
fn may_be_superseded(run: &ScannedRun<'_>) -> Result<bool, StorageError> {
    let last_event = event(&run.home, run.id, run.record.next_event_id - 1)?;
    let Some(Attributes::WorkflowExecutionTerminatedEventAttributes(terminated)) =
        last_event.and_then(|event| event.attributes)
    else {
        return Ok(false);
    };

    // An import terminates in the name of its caller, so it looks like a client's termination that
    // was followed by another run.
    let execution = run.home.shard.execution(&run.home.entity)?;
    let is_current =
        execution.is_some_and(|execution| execution.current_run_id == run.record.run_id);
    Ok(!is_current && terminated.identity != HISTORY_SERVICE)
}

/// The `task_id` of an event, which shows the log entry that wrote it. `None` if the run has no such event.
pub(super) fn task_id_of(
    home: &Home<'_>,
    run: RunId,
    event_id: i64,
) -> Result<Option<i64>, StorageError> {
    Ok(event(home, run, event_id)?.map(|event| event.task_id))
}
