//! One split from the operator's request to its end, amid work and troubles.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::record::SplitRecord;
use mainstay_api::record::split_record::Phase;
use mainstay_base::features;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{SimRuntime, draw, marks, trace};
use tokio::sync::Semaphore;

use super::troubles::Trouble;
use crate::client::CALL_TIMEOUT;
use crate::fault::recent;
use crate::play::wrong_rows;
use crate::shape::{Shape, WrongRow};
use crate::violation::{Invariant, ensure};
use crate::workload::tenants::split_work::{SplitWork, Turns};
use crate::world::{World, splits};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Without a fault, the small shards of the scenario are published or have undone an abort within this time.
const DECIDED_TIMEOUT: Duration = Duration::from_secs(12);
/// The same until the moved rows are deleted, which begins after 15 seconds.
const OVER_TIMEOUT: Duration = Duration::from_secs(27);
/// The turns of work at the request, and at most at each later step.
const FIRST_TURNS: u64 = 12;
const TURNS_OF_STEP: u64 = 8;

/// What an operator was told about a split.
enum Response {
    Decided(SplitRecord),
    Aborted { target: u32 },
    AbortRefused { target: u32 },
}

pub(super) struct Episode<'a> {
    pub(super) world: &'a World,
    pub(super) turns: Turns,
    pub(super) source: u32,
    /// Whether nothing but the troubles can hold the split up: no delays, and no usual work.
    is_timed: bool,
    level: u32,
    /// How many splits there were before.
    earlier_splits: usize,
    /// The split as it was last seen. No node tells while all are down.
    last_seen: RefCell<Option<SplitRecord>>,
    /// Has no permits, and is closed when the split is over.
    end: Semaphore,
    responses: RefCell<Vec<Response>>,
}

impl<'a> Episode<'a> {
    pub(super) fn new(shape: &Shape, world: &'a World, source: u32) -> Self {
        Self {
            world,
            turns: Turns::new(),
            source,
            is_timed: shape.sole_focus.is_some() && shape.delays.is_none(),
            level: shape.level,
            earlier_splits: splits::known_splits(world).len(),
            last_seen: RefCell::default(),
            end: Semaphore::new(0),
            responses: RefCell::default(),
        }
    }

    /// Returns the work and the split, when that is over and all troubles are.
    pub(super) async fn play(
        &self,
        work: SplitWork,
        troubles: &[Trouble],
        wrong_row: Option<WrongRow>,
    ) -> (SplitWork, SplitRecord) {
        self.turns.grant(FIRST_TURNS);
        for step in splits::STEPS.iter().chain(&splits::STEPS_OF_ABORT) {
            let turns = self.turns.clone();
            let count = draw(0..TURNS_OF_STEP + 1);
            marks::break_at(step, move |_| {
                turns.grant(count);
                true
            });
        }
        let leader = splits::leader_of(self.world, self.source).await;
        let mut nodes = self.world.nodes.iter();
        let leader = nodes.position(|node| Some(node.id()) == leader);
        let working = self.world.clients.spawn(work.work(self.turns.clone()));

        let arm = |trouble: &Trouble| trouble.arm(self, leader.unwrap_or_default());
        let troubles = Vec::from_iter(troubles.iter().map(arm));
        let splitting = async {
            let split = self.split(wrong_row).await;
            trace::event(format!("the split has ended: {split:?}"));
            self.end.close();
            split
        };
        let (split, _) = join(splitting, join_all(troubles)).await;

        self.turns.end();
        let work = working.await.expect("the writers live");
        self.check_responses(&split);
        (work, split)
    }

    /// Has the shard split, and returns when that is over.
    async fn split(&self, wrong_row: Option<WrongRow>) -> SplitRecord {
        if let Some(wrong_row) = wrong_row {
            wrong_rows::split_with(self.world, wrong_row, self.source).await;
        }

        let began = trace::now();
        loop {
            let split = self.known_split();
            self.check_progress(began, split.as_ref());
            match split {
                Some(split) if split.is_over() => return split,
                Some(_) => {}
                // It is refused while a replica moves.
                None => self.ask_for_split(wrong_row.is_none()).await,
            }
            SimRuntime::sleep(LOOK_EVERY).await;
        }
    }

    fn check_progress(&self, began: Duration, split: Option<&SplitRecord>) {
        let is_published = split.is_some_and(SplitRecord::is_published);
        let timeout = if is_published {
            OVER_TIMEOUT
        } else {
            DECIDED_TIMEOUT
        };
        let is_late = trace::now() > began + timeout && self.is_calm_since(trace::now() - timeout);

        ensure(!is_late, Invariant::EverythingCompletes, || {
            format!("after {timeout:?} without a fault, the split is {split:?}")
        });
    }

    /// Whether nothing has held the split up since then.
    pub(super) fn is_calm_since(&self, time: Duration) -> bool {
        self.is_timed && !recent::any_since(time, |fault| fault != "boot")
    }

    /// The leader has stood still in the freeze for longer than its timeout. The other replicas must not have waited for it.
    pub(super) fn check_freeze_has_ended(&self) {
        let split = self.known_split();
        ensure(
            split.as_ref().is_none_or(|split| !split.is_abortable),
            Invariant::EverythingCompletes,
            || format!("a freeze has not timed out: {split:?}"),
        );
    }

    fn known_split(&self) -> Option<SplitRecord> {
        let splits = splits::known_splits(self.world);
        if let Some(split) = splits.into_iter().nth(self.earlier_splits) {
            self.last_seen.replace(Some(split));
        }
        self.last_seen.borrow().clone()
    }

    /// Now and then a rival asks at the same moment, for any of the first shards.
    async fn ask_for_split(&self, may_have_rival: bool) {
        let asked_at = trace::now();
        let mut shards = vec![self.source];
        if may_have_rival && draw(0..4) == 0 {
            shards.push(1 + draw(0..self.world.shards.into()) as u32);
        }

        let ask = |shard: &u32| splits::split(self.world, *shard);
        let responses = join_all(shards.iter().map(ask)).await;
        let decided = Vec::from_iter(responses.into_iter().flatten());

        // Amid faults, the response that told of the split may have been lost.
        let is_unannounced = decided.is_empty() && self.known_split().is_some();
        ensure(
            !is_unannounced || !self.is_calm_since(asked_at.saturating_sub(CALL_TIMEOUT)),
            Invariant::SlotsHaveOneShard,
            || "a split was refused, and has begun".into(),
        );

        // Nothing but an abort ends a freeze that cannot go on. A run may have begun below the level that it has now.
        let has_aborts = self.level >= features::ABORTABLE_SPLITS;
        ensure(
            !has_aborts || decided.iter().all(|split| split.is_abortable),
            Invariant::SlotsHaveOneShard,
            || format!("a new split cannot be aborted: {decided:?}"),
        );
        let decided = decided.into_iter().map(Response::Decided);
        self.responses.borrow_mut().extend(decided);
    }

    /// The number that the new shard will have.
    pub(super) fn target(&self) -> u32 {
        self.world.shards + self.earlier_splits as u32 + 1
    }

    pub(super) async fn await_end(&self) {
        let _closed = self.end.acquire().await;
    }

    /// Returns when some node knows that the split is published or aborted.
    pub(super) async fn await_decision(&self) {
        let is_decided = |split: SplitRecord| split.is_published() || split.is_aborted();
        while !self.known_split().is_some_and(is_decided) {
            SimRuntime::sleep(LOOK_EVERY).await;
        }
    }

    /// Asks for the abort of the split, if that has begun.
    pub(super) async fn abort(&self) {
        let Some(SplitRecord { source, target, .. }) = self.known_split() else {
            return;
        };

        let response = match splits::abort(self.world, source).await {
            Some(split) => Response::Aborted {
                target: split.target,
            },
            // A request that came late may have begun another split, which the refusal may be about.
            None if splits::known_splits(self.world).len() != self.earlier_splits + 1 => return,
            None => {
                self.check_is_committed();
                Response::AbortRefused { target }
            }
        };
        self.responses.borrow_mut().push(response);
    }

    /// Only a commit is a reason to refuse an abort. The node that has refused it knows that commit, unless it has died since.
    fn check_is_committed(&self) {
        let are_all_up = self.world.nodes.iter().all(SimNode::is_up);
        let split = self.known_split();
        ensure(
            !are_all_up || split.as_ref().is_none_or(|split| !split.is_abortable),
            Invariant::SlotsHaveOneShard,
            || format!("an abort is refused: {split:?}"),
        );
    }

    /// The split has ended as operators were told. Their responses about a later split are not judged.
    fn check_responses(&self, split: &SplitRecord) {
        let slots = |split: &SplitRecord| (split.source, split.from, split.to);

        for response in self.responses.borrow().iter() {
            let (target, is_true, told) = match response {
                Response::Decided(told) => (told.target, slots(told) == slots(split), "of another"),
                Response::Aborted { target } => (*target, split.is_aborted(), "of its abort"),
                Response::AbortRefused { target } => (
                    *target,
                    split.phase() == Phase::Done,
                    "that it goes forward",
                ),
            };
            ensure(
                target > split.target || (target == split.target && is_true),
                Invariant::SlotsHaveOneShard,
                || format!("the split is {split:?}, and an operator was told {told}"),
            );
        }
    }
}
