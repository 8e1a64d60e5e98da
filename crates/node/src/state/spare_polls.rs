//! Spare polls: up to half of a sticky queue's polls at this node are kept back, and not sent to the queue's owner. They wait here so that they
//! can be reserved for the workflow task that follows an activity of their worker.
//!
//! A poll is *spare* while it is kept back, and *reserved* once a command names it. This module only keeps the spare polls;
//! `queues::sticky_polls` reserves them. A single node needs none, since all polls wait in its own queues (`routing::reserved_polls`).
//!
//! There are never more spare polls than polls at the owner. So a task that waits there always finds a poll, and the owner knows of the worker.

use std::collections::{HashMap, VecDeque};
use std::sync::Mutex;

use mainstay_api::log::ReservedPoll;
use mainstay_matching::QueueKey;
use tokio::sync::oneshot;

use crate::lock;
use crate::service::WorkflowTask;

/// The polls of sticky queues that came to this node.
#[derive(Default)]
pub(crate) struct SparePolls(Mutex<HashMap<QueueKey, Polls>>);

#[derive(Default)]
struct Polls {
    /// How many polls were sent on to the queue's owner.
    at_owner: usize,
    /// Oldest first.
    spare: VecDeque<(ReservedPoll, oneshot::Sender<Turn>)>,
}

/// Why a poll is no longer spare.
pub(crate) enum Turn {
    /// A command names it. It gets the task that the command starts, if there is one.
    Reserved(oneshot::Receiver<WorkflowTask>),
    /// Too few polls are left at the owner.
    JoinAgain,
    /// The owner has ended the queue's polls.
    End,
}

/// A poll's place, until this is dropped.
pub(crate) struct Seat<'a> {
    polls: &'a SparePolls,
    queue: &'a QueueKey,
    /// None for a poll that goes to the owner.
    pub(crate) turn: Option<oneshot::Receiver<Turn>>,
}

impl SparePolls {
    /// Decides whether a poll waits here as a spare one, or goes to the owner. For a spare one, `poll` says how a command would name it.
    ///
    /// A spare poll of a sticky queue is kept on this node, so that a command can reserve it for the task that it
    /// creates. There are never more of them than polls at the owner. The seat's `turn` is `None` if the poll must go
    /// to the owner.
    pub(crate) fn join<'a>(
        &'a self,
        queue: &'a QueueKey,
        poll: impl FnOnce() -> ReservedPoll,
    ) -> Seat<'a> {
        let mut queues = lock(&self.0);
        let polls = queues.entry(queue.clone()).or_default();
        let turn = if polls.spare.len() < polls.at_owner {
            let (turn_sender, turn) = oneshot::channel();
            polls.spare.push_back((poll(), turn_sender));
            Some(turn)
        } else {
            polls.at_owner += 1;
            None
        };
        Seat {
            polls: self,
            queue,
            turn,
        }
    }

    /// Reserves the oldest spare poll. Returns how a command names it, and the sender for its task. If that is dropped, the poll joins again.
    pub(crate) fn reserve(
        &self,
        queue: &QueueKey,
    ) -> Option<(ReservedPoll, oneshot::Sender<WorkflowTask>)> {
        let mut queues = lock(&self.0);
        let spare = &mut queues.get_mut(queue)?.spare;

        while let Some((poll, turn_sender)) = spare.pop_front() {
            let (task_sender, task_receiver) = oneshot::channel();
            let is_still_waiting = turn_sender.send(Turn::Reserved(task_receiver)).is_ok();
            if is_still_waiting {
                return Some((poll, task_sender));
            }
        }
        None
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.0).is_empty()
    }

    /// Ends the spare polls of a queue.
    pub(crate) fn end(&self, queue: &QueueKey) {
        if let Some(polls) = lock(&self.0).get_mut(queue) {
            for (_, turn_sender) in polls.spare.drain(..) {
                let _gone = turn_sender.send(Turn::End);
            }
        }
    }
}

impl Drop for Seat<'_> {
    /// Removes a poll that has ended from its queue's counts: either a spare one, which waited on this node, or one
    /// that was sent to the queue's owner.
    fn drop(&mut self) {
        let was_spare = self.turn.take().is_some();
        let mut queues = lock(&self.polls.0);
        let Some(polls) = queues.get_mut(self.queue) else {
            return;
        };

        if was_spare {
            // Taking `turn` has closed this poll's channel.
            polls
                .spare
                .retain(|(_, turn_sender)| !turn_sender.is_closed());
            return;
        }

        // A poll has returned from the owner. A spare one takes its place if they would be in the majority.
        polls.at_owner -= 1;
        if polls.spare.len() > polls.at_owner
            && let Some((_, turn_sender)) = polls.spare.pop_front()
        {
            // The send fails only if that poll has just ended.
            let _gone = turn_sender.send(Turn::JoinAgain);
        }

        if polls.at_owner == 0 {
            debug_assert!(
                polls.spare.is_empty(),
                "a spare poll would not see the tasks at the owner"
            );
            queues.remove(self.queue);
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstay_matching::QueueKind;

    use super::*;

    fn queue() -> QueueKey {
        QueueKey {
            namespace_id: "n".into(),
            name: "sticky".into(),
            kind: QueueKind::Workflow,
        }
    }

    fn turn(seat: &mut Seat<'_>) -> Option<Turn> {
        seat.turn.as_mut().expect("spare").try_recv().ok()
    }

    #[test]
    fn every_second_poll_is_spare_and_takes_the_place_of_one_that_leaves_the_owner() {
        let (polls, queue) = (SparePolls::default(), queue());
        let [first, mut second, third, mut fourth] =
            [(); 4].map(|()| polls.join(&queue, ReservedPoll::default));
        assert!(first.turn.is_none() && third.turn.is_none());
        drop(first);
        assert!(matches!(turn(&mut second), Some(Turn::JoinAgain)) && turn(&mut fourth).is_none());
        drop(third);
        assert!(matches!(turn(&mut fourth), Some(Turn::JoinAgain)));
        drop((second, fourth));
        assert!(lock(&polls.0).is_empty());
    }

    #[test]
    fn a_poll_is_reserved_once_and_not_after_it_has_ended() {
        let (polls, queue) = (SparePolls::default(), queue());
        let join = |identity: &str| {
            polls.join(&queue, || ReservedPoll {
                identity: identity.into(),
                ..<_>::default()
            })
        };
        let [_first, gone, _third, mut waits] = ["a", "gone", "c", "waits"].map(join);
        drop(gone);
        assert_eq!(
            polls.reserve(&queue).expect("one waits").0.identity,
            "waits"
        );
        assert!(matches!(turn(&mut waits), Some(Turn::Reserved(_))));
        assert!(polls.reserve(&queue).is_none());
        let mut last = join("e");
        polls.end(&queue);
        assert!(matches!(turn(&mut last), Some(Turn::End)));
    }
}
