//! The scenarios. Each module draws the [`Shape`] of its runs, and holds the operators and checks that only it needs.

pub mod access;
pub mod archive;
mod archive_drills;
pub mod backup;
pub mod baseline;
mod cluster;
pub(crate) mod conformance;
mod engine_bug;
pub(crate) mod focus;
pub(crate) mod kept_tokens;
pub mod lost_majority;
mod members;
mod old_level;
mod one_tenant;
mod single_node;
pub(crate) mod standby;
mod standby_lease;
mod swarm;
pub mod upgrade;
pub mod versions;
mod wrong_clock;

use mainstay_base::Prng;

use crate::shape::Shape;

/// The scenarios by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// Features, faults, limits and the mix of operations, each drawn independently of the others.
    Swarm,
    /// One workflow with an activity and a timer, one crash.
    Smallest,
    /// Work and crashes.
    Crashes,
    /// Work and clean failures on one node.
    Faults,
    /// As `faults`, over minutes, so that the state is flushed and the log purged between them.
    Long,
    /// As `faults`, with corruption that one node cannot repair: then it may stop, but nothing wrong is ever served.
    Damage,
    /// Work without faults.
    Calm,
    /// As `faults`, on three or five nodes.
    Cluster,
    /// As `calm`, on three nodes.
    CalmCluster,
    /// As `long`, on three nodes, so that some of them have to be sent the whole state.
    LongCluster,
    /// Three nodes on which nothing happens for ten minutes.
    Idle,
    /// Three nodes whose disks take up to a second for a sync, and leaders that die.
    SlowDisks,
    /// Three nodes that are stopped in order and started again, one after the other, as for an upgrade.
    RollingRestart,
    /// Three nodes that get a new release one by one, some of them go back on the way, amid faults; then the feature
    /// level rises.
    Upgrade,
    /// As `faults`, on three or five nodes that require API keys, while keys of every role are created, rotated and
    /// revoked, and two teams try to act on each other.
    Access,
    /// As `cluster`, while backups are made. In the end everything completes in a new cluster that is made of the last
    /// one.
    Backup,
    /// As `backup`, but the cluster archives itself, and the new one is restored to a random point in time.
    Archive,
    /// Three nodes, of which two lose their disks for good amid work. What is left completes in a new cluster.
    LostMajority,
    /// All kinds of work on one node at a released feature level.
    OldLevel,
    /// Responses are compared with those recorded from Temporal. It needs a checkout and Python.
    Conformance,
    /// One calm node gets each request field with an invalid value.
    InvalidFields,
    /// As `faults`, on one or three nodes, with workers of three versions that are ramped up and made current one after
    /// the other.
    Versions,
    /// As `faults`, on one, three or five nodes, while the engine panics for one workflow id. Some runs archive
    /// themselves, some split shards.
    EngineBug,
    /// As `faults`, on three or five nodes, of which one starts again with its clock a day ahead or behind.
    WrongClock,
    /// One tenant in an otherwise idle cluster. The seed chooses it.
    OneTenant,
    /// A node starts from an old copy of its directory while another one is behind.
    CommitFloor,
    /// Replicas whose rows or logs differ.
    Divergence,
    /// Replicas that are quarantined and rebuilt.
    Quarantine,
    /// Entries that fail in apply, and the verdicts on them.
    Discards,
    /// Messages between shards that are repeated and come late.
    LowWaterMarks,
    /// A shard that is split amid writes.
    Splits,
    /// Shards that a quorum loss has left at different points.
    Reconcile,
    /// Parents, children and schedules of which a quorum loss leaves one side only.
    LostRelatives,
    /// Parents, children and schedules whose runs a retention rule deletes before a quorum loss.
    ExpiredRelatives,
    /// A primary that is fenced while its standby is promoted.
    Fence,
    /// Nodes whose clocks disagree.
    ClockCheck,
    /// Changes that move a due time, whose effect is then awaited.
    DueTimes,
    /// Refusals with their accepted twins, and booleans of requests sent both ways.
    Guards,
    /// Metadata that is deleted and made again while a node is away.
    StaleCaches,
    /// Calm runs in which a policy must make a decision.
    DueDecisions,
    /// Work that reaches limits in bytes.
    ByteLimits,
}

impl Shape {
    /// The shape that a seed gives a scenario.
    #[must_use]
    pub fn draw(scenario: Scenario, seed: u64) -> Self {
        let draw = match scenario {
            Scenario::Swarm => swarm::draw_shape,
            Scenario::Smallest => single_node::smallest,
            Scenario::Crashes => single_node::crashes,
            Scenario::Faults => single_node::faults,
            Scenario::Long => single_node::long,
            Scenario::Damage => single_node::damage,
            Scenario::Calm => single_node::calm,
            Scenario::Cluster => cluster::cluster,
            Scenario::CalmCluster => cluster::calm_cluster,
            Scenario::LongCluster => cluster::long_cluster,
            Scenario::Idle => cluster::idle,
            Scenario::SlowDisks => cluster::slow_disks,
            Scenario::RollingRestart => cluster::rolling_restart,
            Scenario::Upgrade => upgrade::draw_shape,
            Scenario::Access => access::draw_shape,
            Scenario::Backup => backup::draw_shape,
            Scenario::Archive => archive::draw_shape,
            Scenario::LostMajority => lost_majority::draw_shape,
            Scenario::OldLevel => old_level::draw_shape,
            Scenario::Conformance => conformance::draw_shape,
            Scenario::InvalidFields => single_node::invalid_fields,
            Scenario::Versions => versions::draw_shape,
            Scenario::EngineBug => engine_bug::draw_shape,
            Scenario::WrongClock => wrong_clock::draw_shape,
            Scenario::OneTenant => one_tenant::draw_shape,
            Scenario::CommitFloor => focus::commit_floor::draw_shape,
            Scenario::Divergence => focus::divergence::draw_shape,
            Scenario::Quarantine => focus::quarantine::draw_shape,
            Scenario::Discards => focus::discards::draw_shape,
            Scenario::LowWaterMarks => focus::low_water_marks::draw_shape,
            Scenario::Splits => focus::splits::draw_shape,
            Scenario::Reconcile => focus::reconcile::draw_shape,
            Scenario::LostRelatives => focus::reconcile::draw_lost_relatives,
            Scenario::ExpiredRelatives => focus::reconcile::draw_expired_relatives,
            Scenario::Fence => focus::fence::draw_shape,
            Scenario::ClockCheck => focus::clock_check::draw_shape,
            Scenario::DueTimes => focus::due_times::draw_shape,
            Scenario::Guards => focus::guards::draw_shape,
            Scenario::StaleCaches => focus::stale_caches::draw_shape,
            Scenario::DueDecisions => focus::due_decisions::draw_shape,
            Scenario::ByteLimits => focus::byte_limits::draw_shape,
        };
        draw(&mut Prng::new(u128::from(seed)), seed)
    }
}
