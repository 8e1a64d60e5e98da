//! Backlogs with priorities and fairness keys in several task queues: every task is delivered, to its own queue, and in
//! the promised order unless there is a [failover](super::topology).

use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::temporal::common::v1::Priority;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Prng, knob, sometimes};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use super::backlog::Backlog;
use super::topology::Topology;
use crate::client::namespace::Namespace;
use crate::coverage;
use crate::fault::delays::undelayed;
use crate::fault::recent;
use crate::violation::{Invariant, ensure};

/// The priority of a task that names none.
const DEFAULT_PRIORITY: i32 = 3;
/// The weight of each fairness key.
const WEIGHTS: [u64; 3] = [1, 2, 4];
/// How often, and after which pause, a queue is described until its owner has the whole backlog.
const LOOKS: usize = 8;
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// An owner offers a task again after five seconds without news of its start, which gives it a new turn. Its clock may
/// run half again as fast.
const OFFERED_ONCE_FOR: Duration = Duration::from_secs(3);
/// With production's value, a shard offers all tasks of this tenant at once.
const WINDOW_KNOB: &str = "matching: tasks of a window";
/// However small the window is.
const OFFERED_OF_EACH_CLASS: usize = 2;

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Priorities {
    /// Task queues that are drained side by side.
    pub queues: usize,
    /// Activities in each.
    pub activities: usize,
    /// How many different priorities they have, at most.
    pub levels: u64,
    /// Whether they have fairness keys.
    pub is_fair: bool,
}

/// What decides an activity's place in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Class {
    /// 0: none is named.
    priority: i32,
    /// An index of [`WEIGHTS`].
    key: Option<usize>,
}

impl Class {
    fn level(self) -> i32 {
        if self.priority == 0 {
            DEFAULT_PRIORITY
        } else {
            self.priority
        }
    }

    fn weight(self) -> u64 {
        self.key.map_or(1, |key| WEIGHTS[key])
    }

    fn message(self) -> Option<Priority> {
        Some(Priority {
            priority_key: self.priority,
            fairness_key: self.key.map(|key| format!("key-{key}")).unwrap_or_default(),
            fairness_weight: self.key.map_or(0.0, |key| WEIGHTS[key] as f32),
        })
    }
}

impl Priorities {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let (queues, activities) = (2 + prng.below(2) as usize, 6 + prng.below(7) as usize);
        Self {
            queues,
            activities,
            levels: 1 + prng.below(6),
            is_fair: prng.below(3) != 0,
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let checked =
            join_all((0..self.queues).map(|number| self.drain(namespace.reconnected(), number)))
                .await;
        if !checked.contains(&true) {
            // The failover may be over by now.
            self.drain(namespace.reconnected(), self.queues).await;
        }
    }

    /// Fills a queue and empties it. Answers whether the order could be checked.
    async fn drain(&self, namespace: Namespace, number: usize) -> bool {
        let lowest = draw(0..7 - self.levels);
        let class = |_| Class {
            priority: draw(lowest..lowest + self.levels) as i32,
            key: self.is_fair.then(|| draw(0..WEIGHTS.len() as u64) as usize),
        };
        let classes: Vec<Class> = (0..self.activities).map(class).collect();
        let before = Topology::read(&namespace).await;
        let mut backlog = Backlog::new(&namespace, number);
        backlog
            .fill(
                &classes
                    .iter()
                    .map(|class| class.message())
                    .collect::<Vec<_>>(),
            )
            .await;
        let filled_at = trace::now();
        let order = take_while_ordered(&mut backlog).await;
        let is_checked = order.len() > 1 && Topology::is_unchanged(&namespace, before).await;
        if is_checked {
            coverage::met("check-dispatch-order");
            let overtaken = overtaken(&classes, &order)
                .filter(|(_, waiting)| !may_be_offered_late(&classes, *waiting, filled_at));
            ensure(
                overtaken.is_none(),
                Invariant::DispatchFollowsPriority,
                || {
                    format!(
                        "{} dispatched {order:?} of {classes:?}: {overtaken:?}",
                        backlog.queue
                    )
                },
            );
        }
        while backlog.left() > 0 {
            for delivery in backlog.poll(1, None).await {
                coverage::met("prioritized-task");
                backlog.complete(&delivery).await;
            }
        }
        backlog.terminate().await;
        is_checked
    }
}

/// Whether an activity may have waited behind its shard's window, and the network or a delayed task may have held up its offer.
/// The owner counts such a task in the backlog, and cannot choose it.
fn may_be_offered_late(classes: &[Class], activity: usize, since: Duration) -> bool {
    let has_small_window = knob::changed().contains_key(WINDOW_KNOB);
    let own = classes[activity];
    let is_alike = |other: &&Class| other.level() == own.level() && other.key == own.key;
    let exceeds_window = classes.iter().filter(is_alike).count() > OFFERED_OF_EACH_CLASS;

    let now = trace::now();
    let was_held_up =
        recent::any_since(since, |fault| fault == "loss") || undelayed(since..now) < now - since;

    let is_excused = has_small_window && exceeds_window && was_held_up;
    sometimes!(
        is_excused,
        "rare excuse: a poll comes before a late offer refills a small window"
    );
    is_excused
}

fn waiting(described: &api::DescribeTaskQueueResponse) -> usize {
    described
        .stats
        .map_or(0, |stats| stats.approximate_backlog_count as usize)
}

/// Takes one task after the other, for as long as the owner is seen to choose among all that are left. Answers the
/// activities that were chosen so.
async fn take_while_ordered(backlog: &mut Backlog<'_>) -> Vec<usize> {
    let mut looks = 1;
    while waiting(&backlog.describe().await) != backlog.left() {
        if looks == LOOKS {
            return Vec::new();
        }
        looks += 1;
        SimRuntime::sleep(LOOK_EVERY).await;
    }
    let (begun, mut order) = (trace::now(), Vec::new());
    while backlog.left() > 0 {
        let Some(delivery) = backlog.poll(1, None).await.pop() else {
            break;
        };
        coverage::met("prioritized-task");
        let (described, ()) = join(backlog.describe(), backlog.complete(&delivery)).await;
        order.push(delivery.activity);
        // A task that was lost on its way to a poll is missing here. An owner that has restarted has forgotten polls.
        let is_complete =
            waiting(&described) == backlog.left() && described.pollers.len() == order.len();
        if backlog.is_disturbed || !is_complete || trace::now() - begun > OFFERED_ONCE_FOR {
            order.pop();
            break;
        }
    }
    order
}

/// The first activity that was dispatched ahead of its turn, and one that it overtook. Within a priority it is the turn
/// of a key whose share of the dispatched tasks, with its next one, is least for its weight.
fn overtaken(classes: &[Class], order: &[usize]) -> Option<(usize, usize)> {
    order.iter().enumerate().find_map(|(place, activity)| {
        let (gone, chosen) = (&order[..place], classes[*activity]);
        let turn = |class: Class| {
            let is_alike = |other: &&usize| {
                classes[**other].level() == class.level() && classes[**other].key == class.key
            };
            gone.iter().filter(is_alike).count() as u64 + 1
        };
        let precedes = |other: Class| {
            let is_due = turn(other) * chosen.weight() < turn(chosen) * other.weight();
            other.level() < chosen.level() || (other.level() == chosen.level() && is_due)
        };
        let mut left = (0..classes.len()).filter(|other| !gone.contains(other));
        left.find(|other| precedes(classes[*other]))
            .map(|other| (*activity, other))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_number_goes_first_and_none_means_three() {
        let classes = [4, 0, 1].map(|priority| Class {
            priority,
            key: None,
        });
        assert_eq!(overtaken(&classes, &[2, 1, 0]), None);
        assert_eq!(overtaken(&classes, &[2, 0]), Some((0, 1)));
    }

    #[test]
    fn keys_take_turns_by_their_weights() {
        let classes = [0, 0, 1, 1, 1].map(|key| Class {
            priority: 1,
            key: Some(key),
        });
        assert_eq!(overtaken(&classes, &[2, 0, 3, 4, 1]), None);
        assert_eq!(overtaken(&classes, &[2, 3, 4]), Some((4, 0)));
    }
}
