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

/// The full size of a window. This many tasks of a shard's queue are offered whatever their classes. Beyond that a class gets only its share.
const WINDOW: Knob<usize> = Knob::new("matching: tasks of a window", 512, &[1, 4]);
/// The budget of offered tasks for all queues of a shard. A window is at most a quarter of what is left of it.
const SHARD_TASKS: Knob<usize> =
    Knob::new("matching: tasks of all windows of a shard", 2_560, &[16]);
/// About how much memory an offered task takes in all structures together.
const TASK_BYTES: usize = 800;
/// The smallest window. It is enough that a queue whose workers keep up does not spill beside the backlogs of others.
const WINDOW_MIN: usize = 16;
/// The smallest share of a class. With two, the next task is already at the owner while the first is being started.
const SHARE_MIN: usize = 2;
/// With more classes than this, further tasks wait in the overflow of their priority and version until they can be classified.
const CLASSES_MAX: usize = 1_024;
/// Each priority and version may have this many classes, even beyond [`CLASSES_MAX`].
const CLASSES_MIN: usize = 64;
/// How many tasks of an overflow are classified at a time.
pub(crate) const CLASSIFIED_MAX: usize = 256;

/// What the tasks of a class have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClassId {
    priority: i32,
    /// The version that their runs are pinned to, or 0.
    version: u64,
    /// The fairness key, or `u64::MAX` for an overflow.
    key: u64,
}

impl ClassId {
    fn of(row: &TaskRow) -> Self {
        let pinned_version = row
            .versioning
            .as_ref()
            .filter(|versioning| versioning.pinned)
            .and_then(|versioning| versioning.version.as_ref());
        Self {
            priority: row.priority.clamp(-1, PRIORITY_LEVELS_CEILING),
            key: fairness_key(&row.fairness_key),
            version: pinned_version.map_or(0, |version| {
                version_key(&version.deployment_name, &version.build_id)
            }),
        }
    }

    /// The overflow of this priority and version: the class that takes the tasks of all keys for which there is no room.
    fn overflow(self) -> Self {
        Self {
            key: u64::MAX,
            ..self
        }
    }

    fn is_overflow(self) -> bool {
        self == self.overflow()
    }
}

#[derive(Default)]
struct Class {
    /// How many of its tasks are offered.
    offered: usize,
    /// The sequence numbers of the others, in ascending order.
    spilled: VecDeque<u64>,
    /// The versioning of the task that was spilled last. It stands for all of them in reports to the queue's owner.
    versioning: Option<TaskVersioning>,
}

/// The tasks of one queue in one shard.
#[derive(Default)]
struct Window {
    classes: BTreeMap<ClassId, Class>,
    /// The overflows that have tasks, and perhaps some that have become empty.
    overflows: BTreeSet<ClassId>,
    /// The sum of the offered tasks of all classes.
    offered: usize,
    /// The sum of the spilled tasks of all classes.
    spilled: usize,
}

impl Window {
    /// How many tasks each class may have offered in a window of this size.
    fn share(&self, size: usize) -> usize {
        (size / self.classes.len().max(1)).max(SHARE_MIN)
    }

    /// Whether another class with the priority and version of `id` may be created.
    fn has_room_for_class(&self, id: ClassId) -> bool {
        if self.classes.len() < CLASSES_MAX {
            return true;
        }

        let first_key = ClassId { key: 0, ..id };
        let mut siblings = self.classes.range(first_key..id.overflow());
        siblings.nth(CLASSES_MIN - 1).is_none()
    }

    /// The class of a spilled task and its position there, if it is in the class that its row names or in that class's overflow.
    fn find_in_likely_classes(&self, row: &TaskRow) -> Option<(ClassId, usize)> {
        let id = ClassId::of(row);
        self.find_in(id, row)
            .or_else(|| self.find_in(id.overflow(), row))
    }

    /// The class of a spilled task and its position there. A removed row may lack the fields of its class, so all classes are
    /// searched if it is not in the likely ones.
    fn find(&self, row: &TaskRow) -> Option<(ClassId, usize)> {
        self.find_in_likely_classes(row)
            .or_else(|| self.classes.keys().find_map(|id| self.find_in(*id, row)))
    }

    fn find_in(&self, id: ClassId, row: &TaskRow) -> Option<(ClassId, usize)> {
        let class = self.classes.get(&id)?;
        let position = class.spilled.binary_search(&row.sequence).ok()?;
        Some((id, position))
    }
}

/// The windows of one shard.
#[derive(Default)]
struct OfGroup {
    /// The budget of offered tasks for all its windows.
    tasks_max: usize,
    windows: BTreeMap<Arc<QueueKey>, Window>,
    /// The queue and class of each offered task, by sequence number.
    offered: BTreeMap<u64, (Arc<QueueKey>, ClassId)>,
    /// Queues that have spilled tasks, or had at their last report.
    spilling: BTreeSet<Arc<QueueKey>>,
    /// Classes with spilled tasks and room for them.
    hungry: BTreeSet<(Arc<QueueKey>, ClassId)>,
}

impl OfGroup {
    /// The current size of each window. It shrinks as the shard's budget is used up.
    fn window_size(&self) -> usize {
        let budget_left = self.tasks_max.saturating_sub(self.offered.len());
        (budget_left / 4).max(WINDOW_MIN).min(WINDOW.get())
    }

    /// How many more tasks a class may have offered now.
    fn room_in(&self, queue: &QueueKey, id: ClassId) -> Option<usize> {
        let window = self.windows.get(queue)?;
        let share = window.share(self.window_size());
        Some(share.saturating_sub(window.classes.get(&id)?.offered))
    }

    /// Forgets a task, whether it is offered or spilled. Returns its queue and class, which the caller must [`Self::settle`].
    fn remove(&mut self, row: &TaskRow) -> Option<(Arc<QueueKey>, ClassId)> {
        if let Some((queue, id)) = self.offered.remove(&row.sequence) {
            let window = self.windows.get_mut(&queue)?;
            window.offered -= 1;
            if let Some(class) = window.classes.get_mut(&id) {
                class.offered -= 1;
            }
            return Some((queue, id));
        }

        let queue = Arc::new(queue_of(row, &row.task_queue));
        let window = self.windows.get_mut(&queue)?;
        let (id, position) = window.find(row)?;
        window.spilled -= 1;
        if let Some(class) = window.classes.get_mut(&id) {
            class.spilled.remove(position);
        }
        Some((queue, id))
    }

    /// Updates a class that has lost a task: marks it for a refill, or removes it if it is empty. Returns whether there is new
    /// work for the background task, either a refill or room to classify an overflow.
    ///
    /// A class holds the tasks of one priority, fairness key and version. A refill offers more of its spilled tasks,
    /// which wait only in their rows. An overflow holds the tasks for whose classes there was no room.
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
            // Refills wait until a quarter of the share is free, so that rows are read in batches.
            let needs_refill = !id.is_overflow() && class.offered <= share - share.div_ceil(4);
            return needs_refill && self.hungry.insert((queue, id));
        }

        let is_empty = class.offered == 0;
        let makes_room = is_empty && !window.overflows.is_empty();
        if is_empty {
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

    /// Puts a task into a class. Returns true if it counts as offered, and false if it is spilled.
    ///
    /// A spilled task waits only in its row, until its class has room. An overflow, the class for keys that have no
    /// class of their own, counts as full. If `may_spill` refuses, the task is offered even without room.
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

        // A task must not overtake the spilled tasks of its class.
        let has_room = class.spilled.is_empty() && (window.offered < size || class.offered < share);
        if (has_room && !id.is_overflow()) || !may_spill(queue) {
            class.offered += 1;
            window.offered += 1;
            self.offered.insert(row.sequence, (Arc::clone(queue), id));
            return true;
        }

        sometimes!("matching: task left in its row behind a full window");
        let position = class
            .spilled
            .partition_point(|sequence| *sequence < row.sequence);
        class.spilled.insert(position, row.sequence);
        class.versioning.clone_from(&row.versioning);
        window.spilled += 1;
        if id.is_overflow() {
            window.overflows.insert(id);
        }
        false
    }

    /// Counts the oldest `most` spilled tasks of a class as offered, and returns their sequence numbers.
    fn take(&mut self, queue: &Arc<QueueKey>, id: ClassId, most: usize) -> Vec<u64> {
        let Some(window) = self.windows.get_mut(queue) else {
            return Vec::new();
        };
        let Some(class) = window.classes.get_mut(&id) else {
            return Vec::new();
        };

        let count = most.min(class.spilled.len());
        let taken: Vec<u64> = class.spilled.drain(..count).collect();
        class.spilled.shrink_to(2 * class.spilled.len());

        class.offered += count;
        window.offered += count;
        window.spilled -= count;
        for sequence in &taken {
            self.offered.insert(*sequence, (Arc::clone(queue), id));
        }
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
    /// Notified when a class has room for spilled tasks, or a queue has begun to spill.
    pub(crate) changed: Notify,
    /// The memory that the offered tasks of one shard may take.
    pub(crate) shard_bytes_max: mainstay_base::Live<Option<usize>>,
}

impl TaskWindows {
    /// An estimate of the memory that all offered and spilled tasks take.
    pub(crate) fn bytes(&self) -> usize {
        let of_window =
            |window: &Window| window.offered * TASK_BYTES + window.spilled * size_of::<u64>();
        lock(&self.groups)
            .values()
            .flat_map(|of_group| of_group.windows.values())
            .map(of_window)
            .sum()
    }

    /// Adds a task to its window, and returns whether the caller is to offer it now. If not, [`Self::refills`] returns it later.
    /// A task may be added twice.
    ///
    /// A window bounds how many tasks of a queue a shard offers. The others are spilled: they wait only in their rows.
    /// If `may_spill` returns false for the queue, a new task is offered even beyond the window.
    pub(crate) fn admit(
        &self,
        group: u32,
        row: &TaskRow,
        may_spill: impl FnOnce(&QueueKey) -> bool,
    ) -> bool {
        let mut groups = lock(&self.groups);
        let of_group = groups.entry(group).or_insert_with(|| {
            let bytes_max = self.shard_bytes_max.get().unwrap_or(usize::MAX);
            OfGroup {
                tasks_max: (bytes_max / TASK_BYTES).min(SHARD_TASKS.get()),
                ..OfGroup::default()
            }
        });
        if of_group.offered.contains_key(&row.sequence) {
            return true;
        }

        // All tasks of a queue share one copy of its key.
        let queue = queue_of(row, &row.task_queue);
        let queue = match of_group.windows.get_key_value(&queue) {
            Some((shared, _)) => Arc::clone(shared),
            None => Arc::new(queue),
        };
        let window = of_group.windows.entry(Arc::clone(&queue)).or_default();
        let is_already_spilled = window.spilled > 0 && window.find_in_likely_classes(row).is_some();
        if is_already_spilled {
            return false;
        }

        // The overflow takes the tasks for whose fairness keys there is no room for a class. While it has tasks, new
        // ones join it, since it may have older tasks of the same key.
        let id = ClassId::of(row);
        let fits_own_class = !window.overflows.contains(&id.overflow())
            && (window.classes.contains_key(&id) || window.has_room_for_class(id));
        let class = if fits_own_class { id } else { id.overflow() };
        if of_group.add(&queue, class, row, may_spill) {
            return true;
        }

        let has_begun_to_spill = of_group.spilling.insert(queue);
        if has_begun_to_spill || !fits_own_class {
            self.changed.notify_one();
        }
        false
    }

    /// The first tasks of each overflow that can now get classes of their own. The caller reads their rows, and passes
    /// them to [`Self::classify`]. An overflow holds the tasks for whose fairness keys there was no room for a class.
    pub(crate) fn unclassified(&self) -> Vec<Sequences> {
        let mut batches = Vec::new();
        for (group, of_group) in lock(&self.groups).iter_mut() {
            for queue in &of_group.spilling {
                let Some(window) = of_group.windows.get_mut(queue) else {
                    continue;
                };
                let has_tasks = |id: &ClassId| {
                    window
                        .classes
                        .get(id)
                        .is_some_and(|class| !class.spilled.is_empty())
                };
                window.overflows.retain(has_tasks);

                for id in &window.overflows {
                    if window.has_room_for_class(*id) {
                        let spilled = &window.classes[id].spilled;
                        batches.push(Sequences {
                            group: *group,
                            queue: Arc::clone(queue),
                            sequences: spilled.iter().copied().take(CLASSIFIED_MAX).collect(),
                        });
                    }
                }
            }
        }
        batches
    }

    /// Moves a task from its overflow, where it waited for lack of room, to the class of its own fairness key. Returns
    /// whether the caller is to offer it now. None if there is no room for another class, or if the task is no longer
    /// spilled.
    pub(crate) fn classify(
        &self,
        group: u32,
        queue: &Arc<QueueKey>,
        row: &TaskRow,
    ) -> Option<bool> {
        let mut groups = lock(&self.groups);
        let of_group = groups.get_mut(&group)?;
        let window = of_group.windows.get_mut(queue)?;
        let id = ClassId::of(row);
        if !window.has_room_for_class(id) {
            return None;
        }

        let (overflow, position) = window.find(row)?;
        window.classes.get_mut(&overflow)?.spilled.remove(position);
        window.spilled -= 1;

        // The task was spilled before, so it may stay so.
        let is_offered = of_group.add(queue, id, row, |_| true);
        // This removes the overflow if it is empty now.
        of_group.settle(Arc::clone(queue), overflow);
        Some(is_offered)
    }

    /// Forgets a task whose row is gone.
    pub(crate) fn remove(&self, group: u32, row: &TaskRow) {
        let mut groups = lock(&self.groups);
        let Some(of_group) = groups.get_mut(&group) else {
            return;
        };
        let Some((queue, id)) = of_group.remove(row) else {
            return;
        };

        if of_group.settle(queue, id) {
            self.changed.notify_one();
        }
    }

    /// Takes the spilled tasks for which there is room now. They count as offered, so the caller must read and offer them.
    pub(crate) fn refills(&self) -> Vec<Sequences> {
        let mut batches = Vec::new();
        for (group, of_group) in lock(&self.groups).iter_mut() {
            for (queue, id) in std::mem::take(&mut of_group.hungry) {
                let room = of_group.room_in(&queue, id).unwrap_or(0);
                let sequences = of_group.take(&queue, id, room);
                batches.push(Sequences {
                    group: *group,
                    queue,
                    sequences,
                });
            }
        }
        batches
    }

    /// Takes up to `most` spilled tasks of each class of a queue, whether there is room or not. They count as offered.
    pub(crate) fn release(&self, group: u32, queue: &Arc<QueueKey>, most: usize) -> Sequences {
        let mut sequences = Vec::new();
        if let Some(of_group) = lock(&self.groups).get_mut(&group)
            && let Some(window) = of_group.windows.get(queue)
        {
            let ids: Vec<ClassId> = window.classes.keys().copied().collect();
            for id in ids {
                sequences.extend(of_group.take(queue, id, most));
            }
        }
        Sequences {
            group,
            queue: Arc::clone(queue),
            sequences,
        }
    }

    /// A report for each queue that has spilled tasks, and a last, empty one for each that no longer has any.
    ///
    /// Spilled tasks wait only in their rows. The reports go to the queues' owners, for their backlog counts.
    pub(crate) fn reports(&self) -> Vec<SpillReport> {
        let mut reports = Vec::new();
        for (group, of_group) in lock(&self.groups).iter_mut() {
            for queue in std::mem::take(&mut of_group.spilling) {
                let window = of_group.windows.get(&queue);
                let classes: Vec<_> = window
                    .into_iter()
                    .flat_map(|window| &window.classes)
                    .filter(|(_, class)| !class.spilled.is_empty())
                    .map(|(id, class)| (id.priority, class.versioning.clone(), class.spilled.len()))
                    .collect();

                if !classes.is_empty() {
                    of_group.spilling.insert(Arc::clone(&queue));
                }
                reports.push(SpillReport {
                    group: *group,
                    queue,
                    classes,
                });
            }
        }
        reports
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
        window.is_some_and(|window| window.find(row).is_some())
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
            .flat_map(|of_group| of_group.offered.range(from..));
        offered
            .take(most)
            .map(|(sequence, (queue, _))| (*sequence, Arc::clone(queue)))
            .collect()
    }

    /// The sequence numbers of a group's offered tasks, and those of its spilled tasks.
    pub(super) fn sequences(&self, group: u32) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let groups = lock(&self.groups);
        let Some(of_group) = groups.get(&group) else {
            return Default::default();
        };
        let spilled = of_group
            .windows
            .values()
            .flat_map(|window| window.classes.values())
            .flat_map(|class| &class.spilled);
        (
            of_group.offered.keys().copied().collect(),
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
