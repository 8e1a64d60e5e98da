//! Tenants: workloads in namespaces of their own, each with its own clients and workers. A reference model or a
//! script runs as a tenant, too.
//!
//! They work while faults strike, so any call may fail, or take effect late and without an answer. Hence their requests
//! are idempotent, and their workflows have no time-out that a wrong clock could bring forward. A tenant ends by itself
//! and leaves no workflow running.

mod activities;
mod archival;
mod attribute_lists;
mod backlog;
mod close_rules;
mod closing;
mod declared;
mod deletion;
mod exactly_once;
pub(crate) mod expiring_work;
mod fan_out;
mod generated;
mod hot_queue;
mod invalid_operations;
mod large_inputs;
mod large_results;
mod life_cycle;
mod limits;
mod migration;
pub(super) mod moving_slots;
pub(crate) mod nexus;
mod overload;
mod priorities;
mod rate_limits;
mod schedule_changes;
mod search_attributes;
mod signal_order;
pub(crate) mod split_work;
mod stream;
mod teams;
mod time_skipping;
mod topology;
mod waiters;

use std::net::SocketAddr;
use std::time::Duration;

use mainstay_base::{Prng, features};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::client::migrate;
use crate::client::namespace::{self, Namespace};
use crate::conventions::nexus::CALLERS;
use crate::conventions::{ACTIVITIES_NAMESPACE, small_limits};
use crate::fault::outbox_mistakes;
use crate::models::Model;
use crate::models::chain::ChainModel;
use crate::oracle::reconciled::expired;
use crate::scripts;
use crate::violation::{Invariant, ensure};
use activities::Activities;
use closing::Closing;
use declared::Declared;
use exactly_once::ExactlyOnce;
use fan_out::FanOut;
use generated::Generated;
use invalid_operations::InvalidOperations;
use large_inputs::LargeInputs;
use life_cycle::LifeCycle;
use limits::Limits;
use migration::Migration;
use nexus::Nexus;
use overload::Overload;
use priorities::Priorities;
use rate_limits::RateLimits;
use schedule_changes::ScheduleChanges;
use search_attributes::SearchAttributes;
use signal_order::SignalOrder;
use stream::Stream;
use teams::Teams;
use time_skipping::TimeSkipping;
use waiters::Waiters;

/// By then a cluster has formed and has its leaders.
const LOCKSTEP_FROM: Duration = Duration::from_secs(3);

/// One such workload.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Tenant {
    /// When it begins.
    pub at: Duration,
    /// What it does. A run has at most one tenant of each kind, since the kind names the namespace.
    pub kind: Kind,
}

/// What a tenant does.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Kind {
    /// Lists and counts by custom search attributes.
    SearchAttributes(SearchAttributes),
    /// Backlogs with priorities and fairness keys.
    Priorities(Priorities),
    /// A backlog behind a rate limit.
    RateLimits(RateLimits),
    /// A burst of calls.
    Overload(Overload),
    /// Many long polls through one node.
    Waiters(Waiters),
    /// Requests at the limits and beyond.
    Limits(Limits),
    /// A namespace that is deleted and registered again.
    LifeCycle(LifeCycle),
    /// An operator who tries what must be refused.
    InvalidOperations(InvalidOperations),
    /// One workflow, compared with a model after each step.
    ChainModel(ChainModel),
    /// Schedules that are updated, paused and backfilled.
    ScheduleChanges(ScheduleChanges),
    /// A stream of commands that no client repeats.
    ExactlyOnce(ExactlyOnce),
    /// A batch job whose target is about to close.
    Closing(Closing),
    /// Nexus operations within the cluster, and with a second one.
    Nexus(Nexus),
    /// Standalone activities and those of workflows in a queue with concurrency limits.
    Activities(Activities),

    /// A workflow that skips days, and a fork of it.
    TimeSkipping(TimeSkipping),
    /// A long backfill and a retried activity, with inputs of a drawn size.
    LargeInputs(LargeInputs),
    /// Large results of activities that arrive together.
    LargeResults,
    /// A steady stream of tasks, with a worker at every node.
    HotQueue,
    /// A namespace that moves to another one while it works.
    Migration(Migration),
    /// Runs that move to an object store after a retention of seconds.
    Archival,
    /// Parents that start children and signal other workflows without a pause, while a shard is split.
    FanOut(FanOut),
    /// Queries and updates that follow signals closely.
    SignalOrder(SignalOrder),
    /// Readers that long-poll by updates, while signals write and the workflow continues as new.
    Stream(Stream),
    /// Two teams with their own API keys, which try to change each other's workflows.
    Teams(Teams),
    /// Calls of all methods, generated from their descriptors.
    Generated(Generated),
    /// A namespace that every node declares, each in its own way.
    Declared(Declared),
    /// Runs that get notices, and a retention of seconds by their status and type.
    CloseRules,
    /// Children and scheduled workflows that a rule deletes seconds after their close.
    ExpiringWork,
    /// Random steps on one kind of entity, each compared with a reference model.
    Model(Model),
    /// A script of the baseline.
    Calls(String),
}

impl Kind {
    /// A run has it with a chance of one in so many.
    fn one_in(&self) -> u64 {
        match self {
            // These cost little, and find something only where a fault or a sequence of steps meets them.
            Self::ChainModel(_) | Self::ExactlyOnce(_) => 3,
            _ => 8,
        }
    }

    /// Also the name of its namespace.
    fn name(&self) -> &'static str {
        match self {
            Self::SearchAttributes(_) => "search-attributes",
            Self::Priorities(_) => "priorities",
            Self::RateLimits(_) => "rate-limits",
            Self::Overload(_) => "overload",
            Self::Waiters(_) => "waiters",
            Self::Limits(_) => "limits",
            Self::LifeCycle(_) => "life-cycle",
            Self::InvalidOperations(_) => "invalid-operations",
            Self::ChainModel(_) => "chain-model",
            Self::ScheduleChanges(_) => "schedule-changes",
            Self::ExactlyOnce(_) => "exactly-once",
            Self::Closing(_) => "closing",
            Self::Nexus(_) => CALLERS,
            Self::Activities(_) => ACTIVITIES_NAMESPACE,

            Self::TimeSkipping(_) => "time-skipping",
            Self::LargeInputs(_) => "large-inputs",
            Self::LargeResults => "large-results",
            Self::Migration(_) => "migration",
            Self::Archival => "archival",
            Self::HotQueue => "hot-queue",
            Self::FanOut(_) => outbox_mistakes::NAMESPACE,
            Self::SignalOrder(_) => "signal-order",
            Self::Stream(_) => "stream",
            Self::Teams(_) => teams::NAMESPACE,
            Self::Generated(_) => generated::NAMESPACE,
            Self::Declared(_) => declared::NAMESPACE,
            Self::CloseRules => close_rules::NAMESPACE,
            Self::ExpiringWork => expired::NAMESPACE,
            Self::Model(model) => model.name(),
            Self::Calls(_) => "script",
        }
    }

    /// Those that go with any other feature of a run.
    fn draw_general(prng: &mut Prng) -> [Self; 12] {
        [
            Kind::SearchAttributes(SearchAttributes::draw(prng)),
            Kind::Priorities(Priorities::draw(prng)),
            Kind::RateLimits(RateLimits::draw(prng)),
            Kind::Overload(Overload::draw(prng)),
            Kind::Waiters(Waiters::draw(prng)),
            Kind::Limits(Limits::draw(prng)),
            Kind::LifeCycle(LifeCycle::draw(prng)),
            Kind::InvalidOperations(InvalidOperations::draw(prng)),
            Kind::ChainModel(ChainModel::draw(prng)),
            Kind::ScheduleChanges(ScheduleChanges::draw(prng)),
            Kind::ExactlyOnce(ExactlyOnce::draw(prng)),
            Kind::Closing(Closing::draw(prng)),
        ]
    }
}

impl Tenant {
    /// The tenants of a run whose work begins within `span`.
    pub fn draw(prng: &mut Prng, span: Duration) -> Vec<Self> {
        let chosen = Kind::draw_general(prng).into_iter().filter_map(|kind| {
            let at = Duration::from_micros(prng.below(span.as_micros() as u64));
            (prng.below(kind.one_in()) == 0).then_some(Self { at, kind })
        });
        chosen.collect()
    }

    /// A tenant of each kind, in a cluster that is founded with so many shards. Seeds of the scenario `one-tenant` are
    /// places in this list, so new kinds go at the end.
    pub(crate) fn draw_each_kind(prng: &mut Prng, at: Duration, shards: u32) -> Vec<Self> {
        let mut kinds = Vec::from(Kind::draw_general(prng));
        kinds.extend([
            Kind::Nexus(Nexus::draw(prng, true)),
            Kind::Activities(Activities::draw(prng, features::NEWEST)),
            Kind::TimeSkipping(TimeSkipping::draw(prng)),
            Kind::LargeInputs(LargeInputs::draw(prng)),
            Kind::LargeResults,
            Kind::HotQueue,
            // It draws from a copy, so that the seeds of the later kinds stay what they are.
            Kind::Migration(Migration::draw(&mut prng.clone(), features::NEWEST)),
            Kind::Archival,
            Kind::FanOut(FanOut::draw(prng, shards)),
            Kind::SignalOrder(SignalOrder::draw(prng)),
            Kind::Teams(Teams::draw(prng)),
            Kind::Generated(Generated::draw(prng)),
        ]);
        kinds.extend(Model::ALL.map(Kind::Model));
        kinds.push(Kind::Stream(Stream::draw(prng)));
        kinds.push(Kind::Declared(Declared::IDLE));
        kinds.push(Kind::CloseRules);
        kinds.push(Kind::ExpiringWork);

        kinds.into_iter().map(|kind| Self { at, kind }).collect()
    }

    /// The tenant of a script.
    pub(crate) fn calls(script: String) -> Self {
        Self {
            at: LOCKSTEP_FROM,
            kind: Kind::Calls(script),
        }
    }

    pub(crate) fn script(&self) -> Option<&str> {
        if let Kind::Calls(script) = &self.kind {
            Some(script)
        } else {
            None
        }
    }

    /// The names of the topics of generated calls.
    pub(crate) fn topics() -> impl Iterator<Item = &'static str> {
        generated::TOPICS.iter().map(|(name, _)| *name)
    }

    /// Generated calls for the baseline.
    pub(crate) fn generated_with_small_limits(topic: usize) -> Self {
        Self {
            at: LOCKSTEP_FROM,
            kind: Kind::Generated(Generated::with_small_limits(topic)),
        }
    }

    /// The tenant of Nexus. `has_keys`: whether the cluster requires API keys.
    pub fn draw_nexus(prng: &mut Prng, span: Duration, has_keys: bool) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 2)),
            kind: Kind::Nexus(Nexus::draw(prng, !has_keys)),
        }
    }

    /// The tenant of two teams.
    pub fn draw_teams(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 2)),
            kind: Kind::Teams(Teams::draw(prng)),
        }
    }

    /// The tenant of concurrency limits.
    pub fn draw_activities(prng: &mut Prng, span: Duration, level: u32) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 2)),
            kind: Kind::Activities(Activities::draw(prng, level)),
        }
    }

    /// The tenant of time skipping and forks.
    pub fn draw_time_skipping(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 2)),
            kind: Kind::TimeSkipping(TimeSkipping::draw(prng)),
        }
    }

    /// The tenant of large inputs.
    pub fn draw_large_inputs(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64)),
            kind: Kind::LargeInputs(LargeInputs::draw(prng)),
        }
    }

    /// The tenant of large results.
    pub fn draw_large_results(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64)),
            kind: Kind::LargeResults,
        }
    }

    /// The tenant of a hot task queue.
    pub fn draw_hot_queue(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64)),
            kind: Kind::HotQueue,
        }
    }

    /// The tenant of fan-out, in a cluster that is founded with so many shards.
    pub fn draw_fan_out(prng: &mut Prng, at: Duration, shards: u32) -> Self {
        Self {
            at,
            kind: Kind::FanOut(FanOut::draw(prng, shards)),
        }
    }

    /// The tenant of queries and updates that follow signals.
    pub fn draw_signal_order(prng: &mut Prng, at: Duration) -> Self {
        Self {
            at,
            kind: Kind::SignalOrder(SignalOrder::draw(prng)),
        }
    }

    /// The tenant of a stream.
    pub fn draw_stream(prng: &mut Prng, at: Duration) -> Self {
        Self {
            at,
            kind: Kind::Stream(Stream::draw(prng)),
        }
    }

    /// The tenant of `mainstay migrate`.
    pub fn draw_migration(prng: &mut Prng, span: Duration, level: u32) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 4)),
            kind: Kind::Migration(Migration::draw(prng, level)),
        }
    }

    /// The tenant of archival.
    pub fn draw_archival(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 4)),
            kind: Kind::Archival,
        }
    }

    /// The tenant of close notices and retention rules.
    pub fn draw_close_rules(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 2)),
            kind: Kind::CloseRules,
        }
    }

    /// The tenant whose children and scheduled workflows expire. It begins early, so that they do before a quorum loss.
    pub fn draw_expiring_work(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 4)),
            kind: Kind::ExpiringWork,
        }
    }

    /// Whether it needs an object store for histories.
    #[must_use]
    pub fn has_archival(&self) -> bool {
        self.kind == Kind::Archival
    }

    /// The tenant of generated calls.
    pub fn draw_generated(prng: &mut Prng, span: Duration) -> Self {
        Self {
            at: Duration::from_micros(prng.below(span.as_micros() as u64 / 2)),
            kind: Kind::Generated(Generated::draw(prng)),
        }
    }

    /// The tenants that send each request field and each command with an invalid value.
    pub(crate) fn invalid_fields() -> Vec<Self> {
        let sweep = Kind::Generated(Generated {
            sweeps: true,
            ..Generated::default()
        });
        [sweep, Kind::Model(Model::Commands)]
            .map(|kind| Self {
                at: Duration::ZERO,
                kind,
            })
            .into()
    }

    /// The tenants of some reference models.
    pub fn draw_models(prng: &mut Prng, span: Duration) -> Vec<Self> {
        let drawn = Model::ALL.into_iter().filter_map(|model| {
            let at = Duration::from_micros(prng.below(span.as_micros() as u64));
            (prng.below(7) == 0).then_some(Self {
                at,
                kind: Kind::Model(model),
            })
        });
        drawn.collect()
    }

    /// Whether its workflows stay open until [`Self::go_on`], so that their rows can be checked before.
    #[must_use]
    pub fn leaves_work(&self) -> bool {
        matches!(
            self.kind,
            Kind::Generated(_)
                | Kind::Model(_)
                | Kind::Migration(_)
                | Kind::Archival
                | Kind::CloseRules
                | Kind::ExpiringWork
        )
    }

    /// Leaves out what is invalid only while the cluster has no fence.
    pub(crate) fn allow_for_fence(&mut self) {
        if let Kind::InvalidOperations(it) = &mut self.kind {
            it.allow_for_fence();
        }
    }

    /// Whether it is a reference model.
    #[must_use]
    pub fn is_model(&self) -> bool {
        matches!(self.kind, Kind::Model(_))
    }

    /// Whether it is the tenant of Nexus.
    #[must_use]
    pub fn is_nexus(&self) -> bool {
        matches!(self.kind, Kind::Nexus(_))
    }

    /// Whether it needs a second cluster.
    #[must_use]
    pub fn has_partner(&self) -> bool {
        matches!(&self.kind, Kind::Nexus(it) if it.has_partner())
    }

    /// Finishes the work that it has left, or that a restored cluster has of it, if it can.
    pub async fn go_on(self, addresses: Vec<SocketAddr>) {
        match self.kind {
            Kind::Nexus(it) => it.go_on(addresses).await,
            Kind::Generated(it) => {
                deletion::delete_namespace(
                    &Namespace::new(generated::NAMESPACE, addresses),
                    it.has_callbacks,
                )
                .await
            }
            Kind::Migration(_) => {
                for name in [self.kind.name(), migrate::TARGET] {
                    deletion::delete_namespace(&Namespace::new(name, addresses.clone()), false)
                        .await;
                }
            }
            // A restored cluster may have notices, whose target is gone.
            Kind::CloseRules => {
                deletion::delete_namespace(&Namespace::new(self.kind.name(), addresses), true).await
            }
            Kind::Model(_) | Kind::Archival | Kind::FanOut(_) | Kind::ExpiringWork => {
                deletion::delete_namespace(&Namespace::new(self.kind.name(), addresses), false)
                    .await
            }
            _ => {}
        }
    }

    /// About how many calls it may make one after the other, if those take minutes on a slow network. With the smallest knobs a
    /// migration reads one row and one run at a time, in each of up to seven steps.
    #[must_use]
    pub fn serial_calls(&self) -> u32 {
        match self.kind {
            Kind::Migration(_) => 3_000,
            _ => 0,
        }
    }

    /// Whether its commands may exceed the reserve that a full disk has in the simulator.
    #[must_use]
    pub fn writes_megabytes(&self) -> bool {
        self.kind == Kind::LargeResults
            || matches!(&self.kind, Kind::Limits(limits) if limits.writes_megabytes())
    }

    /// Its namespace with the limits that the nodes must have for it, if those are not the defaults.
    #[must_use]
    pub fn own_limits(&self) -> Option<(String, mainstay_base::Limits)> {
        if matches!(&self.kind, Kind::Generated(it) if it.has_small_limits) {
            return Some((self.kind.name().into(), small_limits()));
        }
        if let Kind::Stream(stream) = &self.kind {
            return Some((self.kind.name().into(), stream.limits()));
        }
        let Kind::Limits(limits) = &self.kind else {
            return None;
        };
        Some((
            self.kind.name().into(),
            mainstay_base::Limits {
                blob_size: limits.blob_size()?,
                ..Default::default()
            },
        ))
    }

    /// Whether its workflows send messages to each other for several seconds.
    #[must_use]
    pub fn sends_messages(&self) -> bool {
        matches!(self.kind, Kind::ExactlyOnce(_))
    }

    /// Whether it checks what a cluster below feature level 3 does not promise.
    #[must_use]
    pub fn needs_level_3(&self) -> bool {
        match &self.kind {
            Kind::RateLimits(limits) => limits.has_eager_activity,
            Kind::ScheduleChanges(_) | Kind::TimeSkipping(_) | Kind::LargeInputs(_) => true,
            Kind::Limits(limits) => limits.blob_size().is_some(),
            _ => false,
        }
    }

    /// Has it demand no order of runs that have just closed.
    pub fn order_only_open_runs(&mut self) {
        if let Kind::SearchAttributes(lists) = &mut self.kind {
            lists.orders_only_open_runs = true;
        }
    }

    /// Does its work and checks the results.
    pub async fn work(self, addresses: Vec<SocketAddr>) {
        SimRuntime::sleep(self.at).await;
        let name = self.kind.name();
        trace::event(format!(
            "tenant {name} begins: {:.500}",
            format!("{:?}", self.kind)
        ));
        let namespace = Namespace::new(name, addresses);
        namespace.register().await;
        match self.kind {
            Kind::SearchAttributes(it) => it.work(&namespace).await,
            Kind::Priorities(it) => it.work(&namespace).await,
            Kind::RateLimits(it) => it.work(&namespace).await,
            Kind::Overload(it) => it.work(&namespace).await,
            Kind::Waiters(it) => it.work(&namespace).await,
            Kind::Limits(it) => it.work(&namespace).await,
            Kind::LifeCycle(it) => it.work(&namespace).await,
            Kind::InvalidOperations(it) => it.work(&namespace).await,
            Kind::ChainModel(it) => it.work(&namespace).await,
            Kind::ScheduleChanges(it) => it.work(&namespace).await,
            Kind::ExactlyOnce(it) => it.work(&namespace).await,
            Kind::Closing(it) => it.work(&namespace).await,
            Kind::Nexus(it) => it.work(&namespace).await,
            Kind::Activities(it) => it.work(&namespace).await,

            Kind::LargeInputs(it) => it.work(&namespace).await,
            Kind::LargeResults => large_results::work(&namespace).await,
            // The source of a way back stays held, with its open runs.
            Kind::Migration(it) if it.way_back.is_some() => return it.work(&namespace).await,
            Kind::Migration(it) => it.work(&namespace).await,
            Kind::HotQueue => hot_queue::work(&namespace).await,
            Kind::FanOut(it) => it.work(&namespace).await,
            Kind::SignalOrder(it) => it.work(&namespace).await,
            Kind::Stream(it) => it.work(&namespace).await,
            Kind::Teams(it) => it.work(&namespace).await,
            Kind::Declared(it) => it.work(&namespace).await,
            Kind::ExpiringWork => expiring_work::work(&namespace).await,
            Kind::TimeSkipping(it) => it.work(&namespace).await,
            Kind::Archival => return archival::work(&namespace).await,
            Kind::CloseRules => return close_rules::work(&namespace).await,
            Kind::Generated(it) => return it.work(&namespace).await,
            Kind::Model(it) => return it.work(&namespace).await,
            Kind::Calls(script) => return scripts::play(&namespace, &script).await,
        }
        let running = namespace.list("ExecutionStatus = 'Running'", 100).await;
        ensure(running.is_empty(), Invariant::AcknowledgedEffects, || {
            format!(
                "tenant {name} has ended all its workflows, and these run: {:?}",
                namespace::ids(&running)
            )
        });
        trace::event(format!("tenant {name} is done"));
    }
}
