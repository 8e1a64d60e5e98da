//! One engine bug, from its first failed entry until all replicas agree again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared, join, join_all, join3, join4};
use mainstay_api::admin::alarm::Kind as AlarmKind;
use mainstay_consensus::offline;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};

use super::callers::{Callers, Target, Told, VICTIM};
use super::plan::{Absence, Fix, Intervention, Moment, Plan};
use super::{replays, replicas};
use crate::client::Client;
use crate::client::namespace::pick;
use crate::conventions::workflow_id;
use crate::fault::timeline::Scope;
use crate::fault::{Kind, recent};
use crate::play::focus::driving::{await_no_lack, elections, next_reach, on_clients, within};
use crate::scenario::backup;
use crate::violation::{Invariant, ensure, violated};
use crate::world::{World, engine_bug, membership};

/// Long enough for an election.
const FAILOVER: Duration = Duration::from_secs(2);
/// The nodes of this scenario flush their rows within this time.
const FLUSHED_WITHIN: Duration = Duration::from_secs(4);
/// The calls of an episode begin within this time.
const CALLS_WITHIN: Duration = Duration::from_secs(4);
/// A verdict that needs no absent node takes a few round trips. Setting a workflow aside takes three, and their backoffs.
const PROGRESS_WITHIN: Duration = Duration::from_secs(30);
/// With the knob of this scenario, an alarm is stored by then.
const ALARM_WITHIN: Duration = Duration::from_secs(9);

/// A moment that several steps wait for.
type Signal<'a> = Shared<LocalBoxFuture<'a, ()>>;

pub(super) struct Episode<'a> {
    pub(super) world: &'a World,
    pub(super) callers: &'a Callers,
    pub(super) plan: &'a Plan,
    /// The victim's shard.
    pub(super) group: u32,
    /// The node that leads it at the beginning.
    pub(super) leader: usize,
}

impl Episode<'_> {
    /// Plays until the bug is fixed and all nodes are back. Returns whether the victim was deleted.
    pub(super) async fn play(&self) -> bool {
        let early_absence = self
            .plan
            .absence
            .filter(|absence| absence.begins == Moment::BeforeTheBug);
        let away = join_all(early_absence.map(|absence| self.stay_away(absence)));
        let striking = async {
            if early_absence.is_some() {
                SimRuntime::sleep(FAILOVER).await;
            }
            self.strike().await
        };
        let (_, is_deleted) = join(away, striking).await;

        engine_bug::set_everywhere(self.world, None);
        is_deleted
    }

    async fn strike(&self) -> bool {
        trace::event("the bug begins");
        let elections_before = elections();
        let earlier_divergences = replicas::alarms(self.world, AlarmKind::Divergence);

        // The victim's timer may have fired already. A replica that lacks this entry then fails in it, while the others have
        // applied it without the bug, and rightly diverges. A lag in the entries of other workflows excuses nothing.
        let applied = replicas::applied(self.world, self.group);
        let is_any_behind = applied.iter().min() != applied.iter().max();
        let lacks_entry_of_victim = is_any_behind
            && replicas::differ_in_workflow(self.world, self.group, &workflow_id(VICTIM));
        let may_fail_earlier = self.plan.has_background_work && lacks_entry_of_victim;

        for node in &self.plan.failing {
            self.world.failpoints[*node].set(Some(workflow_id(VICTIM)));
        }

        let first_discard = next_reach("isolation: entry discarded", CALLS_WITHIN);
        let first_discard: Signal<'_> = first_discard.map(drop).boxed_local().shared();
        let first_answer: Signal<'_> = self.first_call().boxed_local().shared();

        let late_absence = async {
            let Some(absence) = self.plan.absence else {
                return;
            };
            match absence.begins {
                Moment::BeforeTheBug => return,
                Moment::FirstDiscard => first_discard.clone().await,
                Moment::FirstAnswer => first_answer.clone().await,
            }
            self.stay_away(absence).await;
        };
        let fix = async {
            first_discard.clone().await;
            self.fix().await;
        };
        join4(first_answer.clone(), self.later_calls(), late_absence, fix).await;

        // Only a leader that has proposed an entry can have its verdict without the absent node.
        let needs_no_absent_node = self.plan.absence.is_none() || elections() == elections_before;
        let fails_everywhere = self.plan.failing.len() == self.world.members().len();
        if fails_everywhere && self.plan.fix == Fix::Last && needs_no_absent_node {
            self.check_isolation().await;

            let divergences =
                &replicas::alarms(self.world, AlarmKind::Divergence) - &earlier_divergences;
            let is_sound = divergences.is_empty() || may_fail_earlier;
            ensure(is_sound, Invariant::VerdictsAgree, || {
                format!("all engines fail alike, and yet: {divergences:?}")
            });
            return self.end_victim().await;
        }
        false
    }

    /// Any node but the one that will be away.
    fn any_node(&self) -> usize {
        let mut nodes = self.world.members();
        nodes.retain(|node| {
            self.plan
                .absence
                .is_none_or(|absence| absence.node != *node)
        });
        pick(&nodes)
    }

    async fn signal(&self, target: Target) -> Told {
        let signalling = self.callers.clone().signal(target, self.any_node());
        let told = on_clients(self.world, signalling).await;

        // Only timers and messages make entries that name the neighbour together with the victim.
        let may_wait = target != Target::Neighbour || self.plan.has_background_work;
        ensure(
            may_wait || told != Told::Isolated,
            Invariant::VerdictsAgree,
            || "the neighbour waits for the verdict on an entry of another workflow".into(),
        );
        told
    }

    async fn first_call(&self) {
        // A leader that answers its client itself is gone before its followers hear of the commit.
        let is_leader_there = self
            .plan
            .absence
            .is_none_or(|absence| absence.begins == Moment::FirstAnswer);
        let node = if is_leader_there && draw(0..2) == 0 {
            self.leader
        } else {
            self.any_node()
        };

        let callers = self.callers.clone();
        if self.plan.begins_with_termination {
            on_clients(self.world, callers.terminate(node)).await;
        } else {
            on_clients(self.world, callers.signal(Target::Victim, node)).await;
        }
    }

    /// Some calls follow the first one at once, and others meet the next leader or the fix.
    async fn later_calls(&self) {
        let delay = || {
            let longest = pick(&[
                20,
                300,
                CALLS_WITHIN.as_millis() as u64,
                CALLS_WITHIN.as_millis() as u64,
            ]);
            SimRuntime::sleep(Duration::from_millis(draw(1..longest)))
        };
        let signals = (0..draw(2..10)).map(|_| async {
            delay().await;
            let targets = [
                Target::Victim,
                Target::Victim,
                Target::Namesake,
                Target::Neighbour,
            ];
            self.signal(pick(&targets)).await;
        });

        let background_work = async {
            if !self.plan.has_background_work {
                return;
            }
            delay().await;
            if draw(0..4) != 0 {
                on_clients(self.world, self.callers.clone().send_messages()).await;
            }
            if draw(0..3) == 0 {
                on_clients(self.world, self.callers.clone().poll_victim()).await;
            }
        };
        // It may meet the hold of an earlier discard, or be discarded and forced.
        let termination = async {
            if !self.plan.has_background_work && draw(0..4) == 0 {
                delay().await;
                on_clients(self.world, self.callers.clone().terminate(self.any_node())).await;
            }
        };
        join3(join_all(signals), background_work, termination).await;
    }

    async fn fix(&self) {
        let (Fix::Passes(delay) | Fix::Restart(delay)) = self.plan.fix else {
            return;
        };
        SimRuntime::sleep(delay).await;
        trace::event("the bug is fixed");
        engine_bug::set_everywhere(self.world, None);

        if matches!(self.plan.fix, Fix::Restart(_)) {
            let is_absent = |node: &usize| {
                self.plan
                    .absence
                    .is_some_and(|absence| absence.node == *node)
            };
            let present = self
                .world
                .members()
                .into_iter()
                .filter(|node| !is_absent(node));
            let lasts = Duration::from_millis(draw(1..200));
            join_all(present.map(|node| self.inject(Kind::Crash(Crash::Process), node, lasts)))
                .await;
        }
    }

    async fn inject(&self, kind: Kind, node: usize, lasts: Duration) {
        super::inject(self.world, kind, node, lasts).await;
    }

    async fn stay_away(&self, absence: Absence) {
        let Absence {
            node, cause, lasts, ..
        } = absence;
        match absence.meanwhile {
            Some(Intervention::NewDisk) => return self.replace_disk(node).await,
            Some(Intervention::Rebuild) => return self.request_rebuild(node).await,
            _ => {}
        }

        let return_time = trace::now() + lasts;
        let intervening = async {
            SimRuntime::sleep(FAILOVER).await;
            match absence.meanwhile {
                Some(Intervention::Backup) => self.check_backup().await,
                Some(Intervention::Move) => self.inject(Kind::Move(self.group), node, lasts).await,
                Some(Intervention::Removal) if self.can_do_without_absent_node() => {
                    self.inject(Kind::Remove, node, lasts).await;
                    let has_waited_too_long = absence.is_for_good() && trace::now() > return_time;
                    ensure(!has_waited_too_long, Invariant::VerdictsAgree, || {
                        format!("the removal of node {node} has waited {lasts:?} for its opinion")
                    });
                }
                _ => {}
            }
        };
        let away = async {
            self.inject(cause, node, lasts).await;
            if matches!(cause, Kind::Crash(_)) && draw(0..2) == 0 {
                self.catch_up_slowly(node).await;
            }
        };
        join3(away, intervening, self.check_alarm(absence)).await;
    }

    /// A node that has just started is asked for its opinion before it has applied its log again, or is rebuilt.
    async fn catch_up_slowly(&self, node: usize) {
        SimRuntime::sleep(Duration::from_millis(draw(0..300))).await;
        self.inject(
            Kind::StalledDisk,
            node,
            Duration::from_millis(draw(3_000..8_000)),
        )
        .await;
    }

    /// Replicas that have quarantined themselves need the one that applied the entry. No cluster survives its loss.
    fn can_do_without_absent_node(&self) -> bool {
        replicas::unusable(self.world).is_none()
    }

    /// The verdict must not wait for a replica that is known to be lost.
    async fn replace_disk(&self, node: usize) {
        let _disturbance = recent::begin(Kind::LostDisk.name());
        let _impairment = self.world.timeline.begin(Scope::Node(node));
        self.world.kill(&self.world.nodes[node], Crash::Power);
        SimRuntime::sleep(FAILOVER).await;

        if self.can_do_without_absent_node() {
            self.world.nodes[node].lose_disk();
        }
        self.world.restart(node).await;
        membership::await_full_voters(self.world, 1).await;
    }

    /// A quarantined replica has no opinion, whatever its rows say. The others could not be rebuilt from it.
    async fn request_rebuild(&self, node: usize) {
        let requesting = async {
            SimRuntime::sleep(FLUSHED_WITHIN).await;
            let machine = &self.world.nodes[node];
            self.world.kill(machine, Crash::Process);

            if self.can_do_without_absent_node() {
                let range = mainstay_node::range_of(&Shard::new(self.group, machine.disk.state()));
                offline::request_rebuild(self.group, &range, "an operator has asked for it")
                    .expect("the disk is sound");
            }
        };
        join(
            self.inject(Kind::cutting_off(node), node, FLUSHED_WITHIN),
            requesting,
        )
        .await;
        self.world.restart(node).await;
        self.catch_up_slowly(node).await;
    }

    /// A copy with a discard that has no verdict may lack what a leader has acknowledged.
    async fn check_backup(&self) {
        let world = self.world;
        let keeper = Client::new(&world.addresses(), self.any_node(), "keeper");
        let making = backup::keep_making(
            keeper,
            Arc::default(),
            world.disks(),
            world.shards,
            Duration::ZERO,
        );
        let copy = on_clients(world, making).await;

        let discards = Shard::new(self.group, copy.state).discards();
        let unconfirmed = discards.expect("a copy in memory can be read").unconfirmed;
        ensure(unconfirmed.is_empty(), Invariant::VerdictsAgree, || {
            format!("a backup has {unconfirmed:?} without a verdict")
        });
    }

    /// Only an operator can end a wait for a dead node, so they must be told of it.
    async fn check_alarm(&self, absence: Absence) {
        // A restart begins the wait anew, and a node with a hung disk still answers.
        let is_silent_for_long =
            absence.lasts >= FAILOVER + ALARM_WITHIN && absence.cause != Kind::HungDisk;
        if !is_silent_for_long || matches!(self.plan.fix, Fix::Restart(_)) {
            return;
        }

        SimRuntime::sleep(FAILOVER).await;
        let awaited = || replicas::awaits_verdict(self.world, self.group, absence.node);
        let Some(index) = awaited() else { return };

        let elections_before = elections();
        SimRuntime::sleep(ALARM_WITHIN).await;
        if awaited() != Some(index) || elections() != elections_before {
            return;
        }

        ensure(
            absence.begins != Moment::BeforeTheBug || self.world.nodes.len() > 3,
            Invariant::VerdictsAgree,
            || format!("entry {index} waits for a follower, though its leader has a majority"),
        );
        let name = &self.world.nodes[absence.node].name;
        let alarms = replicas::alarms(self.world, AlarmKind::VerdictWaits);
        ensure(
            alarms.iter().any(|text| text.contains(name)),
            Invariant::HealthIsTrue,
            || format!("entry {index} waits for {name}, and the alarms are {alarms:?}"),
        );
    }

    /// A bug that all engines have costs one workflow. Its callers get the verdict, and all other work goes on.
    async fn check_isolation(&self) {
        let Self {
            world,
            callers,
            plan,
            ..
        } = *self;
        promptly("a caller is told of no verdict", async {
            while self.signal(Target::Namesake).await != Told::Discarded {
                SimRuntime::sleep(FAILOVER / 4).await;
            }
        })
        .await;
        if let Some(effect) = replays::effect_of_discarded_signal(world) {
            violated(Invariant::VerdictsAgree, effect);
        }
        if !plan.has_background_work {
            return;
        }

        // The victim's timer fails again and again.
        await_no_lack(PROGRESS_WITHIN, Invariant::VerdictsAgree, || {
            let is_set_aside = replicas::set_aside(world).contains(&workflow_id(VICTIM));
            (!is_set_aside).then(|| "the victim is not set aside".into())
        })
        .await;

        let timers = on_clients(world, callers.clone().await_timers(vec![Target::Neighbour]));
        promptly("the neighbour's timer does not fire", timers).await;
        let messages = on_clients(world, callers.clone().await_messages_of_neighbour());
        promptly("the neighbour's messages do not arrive", messages).await;
    }

    /// An operator can abandon the victim without a fix. Returns whether it was deleted.
    async fn end_victim(&self) -> bool {
        let callers = self.callers;
        match draw(0..3) {
            0 => {
                let deleting = on_clients(self.world, callers.clone().delete_victim());
                promptly("the victim cannot be deleted", deleting).await;
                return true;
            }
            1 => {
                let terminate =
                    || on_clients(self.world, callers.clone().terminate(self.any_node()));
                promptly("the victim cannot be terminated", async {
                    while !matches!(terminate().await, Told::Applied | Told::Refused) {
                        SimRuntime::sleep(FAILOVER / 4).await;
                    }
                })
                .await;
            }
            _ => {}
        }
        false
    }
}

/// Awaits a step that needs no absent node.
pub(super) async fn promptly(complaint: &str, step: impl Future<Output = ()>) {
    within(PROGRESS_WITHIN, Invariant::VerdictsAgree, complaint, step).await;
}
