//! Applies overlap policies: decides what becomes of a schedule's buffered actions, given whether one of its workflows is running.

use mainstay_api::record::{BufferedAction, ScheduleStop};
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy as Overlap;

/// What to do with the buffered actions.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Decision {
    /// The actions with the policy `AllowAll`. They start beside whatever runs, and no other action waits for them.
    pub(super) beside: Vec<BufferedAction>,
    /// The action that starts because no workflow is running. Later actions may have to wait for it.
    pub(super) alone: Option<BufferedAction>,
    /// The actions that stay in the buffer.
    pub(super) kept: Vec<BufferedAction>,
    /// The number of actions that are dropped and counted as skipped.
    pub(super) skipped: i64,
    /// Whether the running workflows are cancelled or terminated.
    pub(super) stop: ScheduleStop,
}

/// Decides for each action, oldest first. `default` is the schedule's policy, which applies to actions without their own.
///
/// In the result, the actions in `beside` start whatever else runs, the one in `alone` starts because nothing runs, and
/// those in `kept` stay in the buffer.
pub(super) fn decide(
    buffered: Vec<BufferedAction>,
    is_running: bool,
    default: Overlap,
) -> Decision {
    let mut decision = Decision::default();
    let mut has_buffered_one = false;
    let count = buffered.len();

    for action in buffered {
        let policy = match action.overlap_policy() {
            Overlap::Unspecified => default,
            policy => policy,
        };
        if policy == Overlap::AllowAll {
            decision.beside.push(action);
            continue;
        }
        if !is_running && decision.alone.is_none() {
            decision.alone = Some(action);
            continue;
        }

        // The action overlaps a running workflow, or the one that is about to start.
        match policy {
            Overlap::BufferOne if !has_buffered_one => {
                has_buffered_one = true;
                decision.kept.push(action);
            }
            Overlap::BufferAll => decision.kept.push(action),
            Overlap::CancelOther if is_running => {
                decision.stop = decision.stop.max(ScheduleStop::Cancel);
                decision.kept.push(action);
            }
            Overlap::TerminateOther if is_running => {
                decision.stop = decision.stop.max(ScheduleStop::Terminate);
                decision.kept.push(action);
            }
            // The workflow to cancel or terminate has not started yet, so this action replaces it.
            Overlap::CancelOther | Overlap::TerminateOther => decision.alone = Some(action),
            // The policy is `Skip`, or `BufferOne` with an action buffered already.
            _ => decision.skipped += 1,
        }
    }

    debug_assert!(
        !is_running || decision.alone.is_none(),
        "two workflows would run where the policy allows one"
    );
    debug_assert!(
        decision.beside.len() + decision.kept.len() <= count,
        "an action would be taken twice"
    );
    decision
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(nominal_ns: i64, policy: Overlap) -> BufferedAction {
        BufferedAction {
            nominal_ns,
            overlap_policy: policy as i32,
            ..BufferedAction::default()
        }
    }

    /// (beside, alone, kept, skipped) by nominal time.
    fn outcome(
        policies: &[Overlap],
        is_running: bool,
    ) -> (Vec<i64>, Option<i64>, Vec<i64>, i64, ScheduleStop) {
        let buffered = (1..)
            .zip(policies)
            .map(|(at, policy)| action(at, *policy))
            .collect();
        let d = decide(buffered, is_running, Overlap::Skip);
        let times =
            |actions: &[BufferedAction]| actions.iter().map(|a| a.nominal_ns).collect::<Vec<_>>();
        (
            times(&d.beside),
            d.alone.as_ref().map(|a| a.nominal_ns),
            times(&d.kept),
            d.skipped,
            d.stop,
        )
    }

    #[test]
    fn with_nothing_running_the_first_starts() {
        let none = ScheduleStop::Unspecified;
        assert_eq!(
            outcome(&[Overlap::Unspecified; 3], false),
            (vec![], Some(1), vec![], 2, none)
        );
        assert_eq!(
            outcome(&[Overlap::BufferOne; 3], false),
            (vec![], Some(1), vec![2], 1, none)
        );
        assert_eq!(
            outcome(&[Overlap::BufferAll; 3], false),
            (vec![], Some(1), vec![2, 3], 0, none)
        );
        assert_eq!(
            outcome(&[Overlap::CancelOther; 3], false),
            (vec![], Some(3), vec![], 0, none)
        );
        assert_eq!(
            outcome(&[Overlap::AllowAll; 2], false),
            (vec![1, 2], None, vec![], 0, none)
        );
    }

    #[test]
    fn what_runs_is_respected() {
        let none = ScheduleStop::Unspecified;
        assert_eq!(
            outcome(&[Overlap::Skip, Overlap::AllowAll], true),
            (vec![2], None, vec![], 1, none)
        );
        assert_eq!(
            outcome(&[Overlap::BufferOne; 3], true),
            (vec![], None, vec![1], 2, none)
        );
        assert_eq!(
            outcome(&[Overlap::TerminateOther, Overlap::CancelOther], true),
            (vec![], None, vec![1, 2], 0, ScheduleStop::Terminate)
        );
    }
}
