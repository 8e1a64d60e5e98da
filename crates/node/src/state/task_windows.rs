//! Bounds the memory of a backlog: a leader offers only the first tasks of each queue, and keeps just the sequences of the others.
//!
//! Tasks that are interchangeable for the queue's owner form a class: same priority, fairness key and version. Each class has a window of its
//! own, so the owner still sees the first tasks of all of them, and orders and blocks them as it would with the whole backlog.
//!
//! (Rules: docs/internals/task-queues.md, "Long backlogs".)

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use mainstay_api::record::{TaskRow, TaskVersioning, task_row::Kind};
use mainstay_base::limits::PRIORITY_LEVELS_CEILING;
use mainstay_base::{Knob, sometimes};
use mainstay_matching::{QueueKey, QueueKind, version_key};
use tokio::sync::Notify;

use crate::lock;
use crate::state::matching::matched_task::{fairness_key, queue_of};

/// So many tasks of a shard's queue are offered whatever their classes. Beyond that the classes share this number.
const WINDOW: Knob<usize> = Knob::new("matching: tasks of a window", 512, &[1, 4]);
/// The queues of a shard share so many tasks at most: a window is at most a quarter of what is left of them.
const SHARD_TASKS: Knob<usize> =
    Knob::new("matching: tasks of all windows of a shard", 2_560, &[16]);
/// About what an offered task takes in all structures together.
const TASK_BYTES: usize = 800;
/// Enough that a queue whose workers keep up does not spill beside the backlogs of others.
const WINDOW_MIN: usize = 16;
/// With one more than its first task, a class has none to wait for while that is started.
const SHARE_MIN: usize = 2;
/// With more classes than this, further tasks wait in the overflow of their priority and version until they can be classified.
const CLASSES_MAX: usize = 1_024;
/// So many classes of one priority and version exist whatever the others take.
const CLASSES_MIN: usize = 64;
/// Tasks of an overflow that are classified at a time.
pub(crate) const CLASSIFIED_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClassId {
    priority: i32,
    version: u64,
    key: u64,
}

impl ClassId {
    fn of(row: &TaskRow) -> Self {
        let pinned = row
            .versioning
            .as_ref()
            .filter(|it| it.pinned)
            .and_then(|it| it.version.as_ref());
        let version = pinned.map_or(0, |version| {
            version_key(&version.deployment_name, &version.build_id)
        });
        Self {
            priority: row.priority.clamp(-1, PRIORITY_LEVELS_CEILING),
            key: fairness_key(&row.fairness_key),
            version,
        }
    }

    fn overflow(self) -> Self {
        Self {
            key: u64::MAX,
            ..self
        }
    }
}

#[derive(Default)]
struct Class {
    offered: usize,
    /// In ascending order.
    spilled: VecDeque<u64>,
    /// Of a task that was spilled.
    versioning: Option<TaskVersioning>,
}

#[derive(Default)]
struct Window {
    classes: BTreeMap<ClassId, Class>,
    /// Those of them that may be overflows with tasks.
    overflows: BTreeSet<ClassId>,
    offered: usize,
    spilled: usize,
}

impl Window {
    fn share(&self, size: usize) -> usize {
        (size / self.classes.len().max(1)).max(SHARE_MIN)
    }

    fn has_room_for_class(&self, id: ClassId) -> bool {
        self.classes.len() < CLASSES_MAX
            || self
                .classes
                .range(ClassId { key: 0, ..id }..id.overflow())
                .nth(CLASSES_MIN - 1)
                .is_none()
    }

    /// Where a spilled task is. A removed row need not say its class, so all are looked at if it is not in the likely ones.
    fn find(&self, row: &TaskRow, everywhere: bool) -> Option<(ClassId, usize)> {
        let likely = [ClassId::of(row), ClassId::of(row).overflow()];
        let mut ids = likely
            .iter()
            .chain(self.classes.keys().take_while(|_| everywhere));
        ids.find_map(|id| {
            Some((
                *id,
                self.classes
                    .get(id)?
                    .spilled
                    .binary_search(&row.sequence)
                    .ok()?,
            ))
        })
    }
}

#[derive(Default)]
struct OfGroup {
    tasks_max: usize,
    windows: BTreeMap<Arc<QueueKey>, Window>,
    offered: BTreeMap<u64, (Arc<QueueKey>, ClassId)>,
    /// Queues that have spilled tasks, or had at their last report.
    spilling: BTreeSet<Arc<QueueKey>>,
    /// Classes with spilled tasks and room for them.
    hungry: BTreeSet<(Arc<QueueKey>, ClassId)>,
}

impl OfGroup {
    fn window_size(&self) -> usize {
        (self.tasks_max.saturating_sub(self.offered.len()) / 4)
            .max(WINDOW_MIN)
            .min(WINDOW.get())
    }

    /// Notes what a class needs after it has lost a task.
    fn settle(&mut self, queue: Arc<QueueKey>, id: ClassId) -> bool {
        let size = self.window_size();
        let Some(window) = self.windows.get_mut(&queue) else {
            return false;
        };
        let share = window.share(size);
        let Some(class) = window.classes.get(&id) else {
            return false;
        };
        if !class.spilled.is_empty() {
            return id != id.overflow()
                && class.offered <= share - share.div_ceil(4)
                && self.hungry.insert((queue, id));
        }
        let makes_room = class.offered == 0 && !window.overflows.is_empty();
        if class.offered == 0 {
            window.classes.remove(&id);
        }
        if window.classes.is_empty() {
            debug_assert_eq!(
                (window.offered, window.spilled),
                (0, 0),
                "every task of a window is in a class"
            );
            self.windows.remove(&queue);
        }
        makes_room
    }

    /// Puts a task into a class, and answers whether it counts as offered.
    fn add(
        &mut self,
        queue: &Arc<QueueKey>,
        id: ClassId,
        row: &TaskRow,
        may_spill: impl FnOnce(&QueueKey) -> bool,
    ) -> bool {
        let size = self.window_size();
        let window = self.windows.entry(Arc::clone(queue)).or_default();
        let share = window.share(size);
        let class = window.classes.entry(id).or_default();
        let has_room = class.spilled.is_empty() && (window.offered < size || class.offered < share);
        if (has_room && id != id.overflow()) || !may_spill(queue) {
            (class.offered, window.offered) = (class.offered + 1, window.offered + 1);
            self.offered.insert(row.sequence, (Arc::clone(queue), id));
            return true;
        }
        sometimes!("matching: task left in its row behind a full window");
        class.spilled.insert(
            class.spilled.partition_point(|known| *known < row.sequence),
            row.sequence,
        );
        class.versioning.clone_from(&row.versioning);
        window.spilled += 1;
        window.overflows.extend((id == id.overflow()).then_some(id));
        false
    }

    /// Counts up to `most` spilled tasks of a class as offered, and answers them.
    fn take(&mut self, queue: &Arc<QueueKey>, id: ClassId, most: usize) -> Vec<u64> {
        let Some(window) = self.windows.get_mut(queue) else {
            return Vec::new();
        };
        let Some(class) = window.classes.get_mut(&id) else {
            return Vec::new();
        };
        let taken: Vec<u64> = class
            .spilled
            .drain(..most.min(class.spilled.len()))
            .collect();
        class.spilled.shrink_to(2 * class.spilled.len());
        class.offered += taken.len();
        (window.offered, window.spilled) =
            (window.offered + taken.len(), window.spilled - taken.len());
        self.offered.extend(
            taken
                .iter()
                .map(|sequence| (*sequence, (Arc::clone(queue), id))),
        );
        taken
    }
}

/// A task row with only the fields of its key, by which the whole row can be read.
pub(crate) fn key_of_task(queue: &QueueKey, sequence: u64) -> TaskRow {
    let kind = if queue.kind == QueueKind::Activity {
        Kind::Activity
    } else {
        Kind::Workflow
    };
    TaskRow {
        kind: kind as i32,
        namespace_id: queue.namespace_id.clone(),
        task_queue: queue.name.clone(),
        sequence,
        ..TaskRow::default()
    }
}

/// Tasks whose rows are to be read.
pub(crate) struct Sequences {
    pub(crate) group: u32,
    pub(crate) queue: Arc<QueueKey>,
    pub(crate) sequences: Vec<u64>,
}

/// The spilled tasks of a shard's queue: priority, versioning and number of each class.
pub(crate) struct SpillReport {
    pub(crate) group: u32,
    pub(crate) queue: Arc<QueueKey>,
    pub(crate) classes: Vec<(i32, Option<TaskVersioning>, usize)>,
}

/// The windows of the groups that this node leads.
#[derive(Default)]
pub(crate) struct TaskWindows {
    groups: Mutex<BTreeMap<u32, OfGroup>>,
    /// A class has room for spilled tasks, or a queue has begun to spill.
    pub(crate) changed: Notify,
    pub(crate) shard_bytes_max: mainstay_base::Live<Option<usize>>,
}

impl TaskWindows {
    /// An estimate.
    pub(crate) fn bytes(&self) -> usize {
        let of_window =
            |window: &Window| window.offered * TASK_BYTES + window.spilled * size_of::<u64>();
        lock(&self.groups)
            .values()
            .flat_map(|own| own.windows.values())
            .map(of_window)
            .sum()
    }

    /// Whether a task is to be offered now. If not, it comes with [`Self::refills`]. Both may be asked again about a task.
    pub(crate) fn admit(
        &self,
        group: u32,
        row: &TaskRow,
        may_spill: impl FnOnce(&QueueKey) -> bool,
    ) -> bool {
        let mut groups = lock(&self.groups);
        let tasks_max = || {
            (self.shard_bytes_max.get().unwrap_or(usize::MAX) / TASK_BYTES).min(SHARD_TASKS.get())
        };
        let own = groups.entry(group).or_insert_with(|| OfGroup {
            tasks_max: tasks_max(),
            ..OfGroup::default()
        });
        if own.offered.contains_key(&row.sequence) {
            return true;
        }
        let queue = queue_of(row, &row.task_queue);
        let queue = own
            .windows
            .get_key_value(&queue)
            .map_or_else(|| Arc::new(queue.clone()), |(key, _)| Arc::clone(key));

        let window = own.windows.entry(Arc::clone(&queue)).or_default();
        if window.spilled > 0 && window.find(row, false).is_some() {
            return false;
        }
        let id = ClassId::of(row);
        // The overflow may have older tasks of the same key.
        let fits = !window.overflows.contains(&id.overflow())
            && (window.classes.contains_key(&id) || window.has_room_for_class(id));
        let is_offered = own.add(
            &queue,
            if fits { id } else { id.overflow() },
            row,
            may_spill,
        );
        if !is_offered && (own.spilling.insert(queue) || !fits) {
            self.changed.notify_one();
        }
        is_offered
    }

    /// The first tasks of each overflow beside which there is room for another class.
    pub(crate) fn unclassified(&self) -> Vec<Sequences> {
        let mut all = Vec::new();
        for (group, own) in lock(&self.groups).iter_mut() {
            for queue in &own.spilling {
                let Some(window) = own.windows.get_mut(queue) else {
                    continue;
                };
                window.overflows.retain(|id| {
                    window
                        .classes
                        .get(id)
                        .is_some_and(|class| !class.spilled.is_empty())
                });
                for id in window
                    .overflows
                    .iter()
                    .filter(|id| window.has_room_for_class(**id))
                {
                    let sequences = window.classes[id]
                        .spilled
                        .iter()
                        .copied()
                        .take(CLASSIFIED_MAX)
                        .collect();
                    all.push(Sequences {
                        group: *group,
                        queue: Arc::clone(queue),
                        sequences,
                    });
                }
            }
        }
        all
    }

    /// Moves a task from its overflow to its class, and answers whether it is to be offered now. None if it stays.
    pub(crate) fn classify(
        &self,
        group: u32,
        queue: &Arc<QueueKey>,
        row: &TaskRow,
    ) -> Option<bool> {
        let mut groups = lock(&self.groups);
        let (own, id) = (groups.get_mut(&group)?, ClassId::of(row));
        let window = own
            .windows
            .get_mut(queue)
            .filter(|window| window.has_room_for_class(id))?;
        let (overflow, at) = window.find(row, true)?;
        window.classes.get_mut(&overflow)?.spilled.remove(at);
        window.spilled -= 1;
        let is_offered = own.add(queue, id, row, |_| true);
        own.settle(Arc::clone(queue), overflow);
        Some(is_offered)
    }

    /// A task's row is gone.
    pub(crate) fn remove(&self, group: u32, row: &TaskRow) {
        let mut groups = lock(&self.groups);
        let Some(own) = groups.get_mut(&group) else {
            return;
        };
        let (queue, id) = if let Some((queue, id)) = own.offered.remove(&row.sequence) {
            let Some(window) = own.windows.get_mut(&queue) else {
                return;
            };
            window.offered -= 1;
            window
                .classes
                .entry(id)
                .and_modify(|class| class.offered -= 1);
            (queue, id)
        } else {
            let queue = Arc::new(queue_of(row, &row.task_queue));
            let Some(window) = own.windows.get_mut(&queue) else {
                return;
            };
            let Some((id, at)) = window.find(row, true) else {
                return;
            };
            window.spilled -= 1;
            window
                .classes
                .entry(id)
                .and_modify(|class| _ = class.spilled.remove(at));
            (queue, id)
        };
        if own.settle(queue, id) {
            self.changed.notify_one();
        }
    }

    /// The spilled tasks for which there is room now. They count as offered.
    pub(crate) fn refills(&self) -> Vec<Sequences> {
        let mut all = Vec::new();
        for (group, own) in lock(&self.groups).iter_mut() {
            for (queue, id) in std::mem::take(&mut own.hungry) {
                let room = own.windows.get(&queue).and_then(|it| {
                    Some(
                        it.share(own.window_size())
                            .saturating_sub(it.classes.get(&id)?.offered),
                    )
                });
                let sequences = own.take(&queue, id, room.unwrap_or(0));
                all.push(Sequences {
                    group: *group,
                    queue,
                    sequences,
                });
            }
        }
        all
    }

    /// Up to `most` spilled tasks of each class of a queue, whether there is room or not. They count as offered.
    pub(crate) fn release(&self, group: u32, queue: &Arc<QueueKey>, most: usize) -> Sequences {
        let mut sequences = Vec::new();
        if let Some(own) = lock(&self.groups).get_mut(&group) {
            let ids: Vec<ClassId> = own
                .windows
                .get(queue)
                .into_iter()
                .flat_map(|it| it.classes.keys().copied())
                .collect();
            sequences.extend(ids.into_iter().flat_map(|id| own.take(queue, id, most)));
        }
        Sequences {
            group,
            queue: Arc::clone(queue),
            sequences,
        }
    }

    /// One for each queue that spills, and a last one when it has stopped to.
    pub(crate) fn reports(&self) -> Vec<SpillReport> {
        let mut all = Vec::new();
        for (group, own) in lock(&self.groups).iter_mut() {
            for queue in std::mem::take(&mut own.spilling) {
                let classes = own
                    .windows
                    .get(&queue)
                    .into_iter()
                    .flat_map(|window| &window.classes);
                let classes = classes.filter(|(_, class)| !class.spilled.is_empty());
                let classes: Vec<_> = classes
                    .map(|(id, it)| (id.priority, it.versioning.clone(), it.spilled.len()))
                    .collect();
                own.spilling
                    .extend((!classes.is_empty()).then(|| Arc::clone(&queue)));
                all.push(SpillReport {
                    group: *group,
                    queue,
                    classes,
                });
            }
        }
        all
    }

    /// Whether a task is known here, as offered or as spilled.
    pub(super) fn contains(&self, group: u32, row: &TaskRow) -> bool {
        let groups = lock(&self.groups);
        let Some(of_group) = groups.get(&group) else {
            return false;
        };
        if of_group.offered.contains_key(&row.sequence) {
            return true;
        }

        let window = of_group.windows.get(&queue_of(row, &row.task_queue));
        window.is_some_and(|window| window.find(row, true).is_some())
    }

    /// Up to `most` offered tasks of a group from a sequence on, each with its queue.
    pub(crate) fn offered_from(
        &self,
        group: u32,
        from: u64,
        most: usize,
    ) -> Vec<(u64, Arc<QueueKey>)> {
        let groups = lock(&self.groups);
        let offered = groups
            .get(&group)
            .into_iter()
            .flat_map(|own| own.offered.range(from..));
        offered
            .take(most)
            .map(|(sequence, (queue, _))| (*sequence, Arc::clone(queue)))
            .collect()
    }

    /// The offered and the spilled tasks of a group.
    pub(super) fn sequences(&self, group: u32) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let groups = lock(&self.groups);
        let Some(own) = groups.get(&group) else {
            return Default::default();
        };
        let spilled = own
            .windows
            .values()
            .flat_map(|window| window.classes.values())
            .flat_map(|class| &class.spilled);
        (
            own.offered.keys().copied().collect(),
            spilled.copied().collect(),
        )
    }

    pub(crate) fn remove_group(&self, group: u32) {
        lock(&self.groups).remove(&group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(sequence: u64, key: &str, priority: i32) -> TaskRow {
        TaskRow {
            task_queue: "q".into(),
            sequence,
            fairness_key: key.into(),
            priority,
            ..TaskRow::default()
        }
    }

    fn admitted(windows: &TaskWindows, rows: impl Iterator<Item = TaskRow>) -> Vec<u64> {
        rows.filter(|row| windows.admit(1, row, |_| true))
            .map(|row| row.sequence)
            .collect()
    }

    /// Starts every offered task, and answers all of them in the order of their offers.
    fn drained(windows: &TaskWindows, mut offered: Vec<u64>) -> Vec<u64> {
        let mut next = 0;
        while let Some(sequence) = offered.get(next) {
            windows.remove(1, &row(*sequence, "", 0));
            offered.extend(
                windows
                    .refills()
                    .into_iter()
                    .flat_map(|refill| refill.sequences),
            );
            offered.extend(classified(windows, |sequence| {
                row(sequence, &sequence.to_string(), 0)
            }));
            next += 1;
        }
        offered
    }

    fn classified(windows: &TaskWindows, row: impl Fn(u64) -> TaskRow) -> Vec<u64> {
        let Some(Sequences {
            queue, sequences, ..
        }) = windows.unclassified().pop()
        else {
            return Vec::new();
        };
        sequences
            .into_iter()
            .map_while(|at| Some(windows.classify(1, &queue, &row(at))?.then_some(at)))
            .flatten()
            .collect()
    }

    #[test]
    fn blocked_key_in_the_overflow_hides_no_other_key() {
        let (windows, is_hog) = (TaskWindows::default(), |at: &u64| {
            (1_024..1_324).contains(at)
        });
        let row = |at: u64| {
            row(
                at,
                &if is_hog(&at) {
                    "hog".into()
                } else {
                    at.to_string()
                },
                0,
            )
        };
        let (mut offered, mut started) = (admitted(&windows, (0..1_724).map(row)), 0);
        while let Some(at) = offered.pop() {
            windows.remove(1, &row(at));
            offered.extend(
                classified(&windows, row)
                    .into_iter()
                    .filter(|at| !is_hog(at)),
            );
            started += 1;
        }
        assert_eq!(started, 1_424);
    }

    fn spilled(windows: &TaskWindows) -> usize {
        windows
            .reports()
            .iter()
            .flat_map(|report| &report.classes)
            .map(|(.., count)| count)
            .sum()
    }

    #[test]
    fn a_long_backlog_is_offered_once_and_in_order() {
        let windows = TaskWindows::default();
        let rows = || (0..10_000).map(|sequence| row(sequence, "", 0));
        let first = admitted(&windows, rows());
        assert_eq!((first.len(), spilled(&windows)), (512, 9_488));
        assert_eq!(
            (admitted(&windows, rows()), spilled(&windows)),
            (first.clone(), 9_488),
            "the owner has changed"
        );
        assert_eq!(drained(&windows, first), (0..10_000).collect::<Vec<_>>());
        assert_eq!((windows.reports().len(), windows.reports().len()), (1, 0));
        assert!(lock(&windows.groups)[&1].windows.is_empty());
    }

    #[test]
    fn another_key_or_priority_does_not_wait_behind_a_backlog() {
        let windows = TaskWindows::default();
        admitted(
            &windows,
            (0..10_000).map(|sequence| row(sequence, "busy", 0)),
        );
        let late = [
            row(10_000, "busy", 0),
            row(10_001, "quiet", 0),
            row(10_002, "busy", 1),
        ];
        assert_eq!(admitted(&windows, late.into_iter()), [10_001, 10_002]);
    }

    #[test]
    fn distinct_keys_have_a_bounded_window() {
        let windows = TaskWindows::default();
        let first = admitted(
            &windows,
            (0..50_000).map(|sequence| row(sequence, &sequence.to_string(), 0)),
        );
        assert!(first.len() <= CLASSES_MAX, "{}", first.len());
        assert_eq!(
            drained(&windows, first)
                .into_iter()
                .collect::<BTreeSet<_>>()
                .len(),
            50_000
        );
    }

    #[test]
    fn a_spilled_task_that_is_removed_is_never_offered() {
        let windows = TaskWindows::default();
        let first = admitted(&windows, (0..600).map(|sequence| row(sequence, "a", 0)));
        (550..600).for_each(|sequence| windows.remove(1, &row(sequence, "renamed", 2)));
        assert_eq!(
            (spilled(&windows), drained(&windows, first).len()),
            (38, 550)
        );
    }

    #[test]
    fn windows_of_many_queues_share_the_tasks_of_their_shard() {
        let rows = (0..12_500).map(|sequence| TaskRow {
            task_queue: format!("q{}", sequence / 500),
            ..row(sequence, "", 0)
        });
        let offered = admitted(&TaskWindows::default(), rows);
        assert!(
            offered.len() <= 2_560 + 25 * WINDOW_MIN,
            "{}",
            offered.len()
        );
        assert!(
            (0..25).all(|queue| offered.contains(&(queue * 500))),
            "each queue offers its first task"
        );
    }
}
