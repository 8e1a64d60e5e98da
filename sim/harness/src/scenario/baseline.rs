//! The cases of the baseline: fixed shapes, each small and about one thing, so that most of what is observed in them repeats.

use std::time::Duration;

use mainstay_base::{Prng, features};
use mainstay_chaos::Plan;
use mainstay_sim_runtime::Crash;

use super::{access, lost_majority, members, upgrade};
use crate::conventions::seed_of;
use crate::fault::{Blow, Fault, Kind};
use crate::shape::{Autoscaling, Extent, Purges, Script, Shape};
use crate::workload::operation::{Action, Follow, Manner, Mix, Operation};
use crate::workload::tenants::Tenant;
use crate::workload::tenants::calls::UNCHECKED;

/// By then a new cluster is calm, so that nothing is excused.
const CALM: Duration = Duration::from_secs(11);
const FAULT_AT: Duration = Duration::from_secs(5);
/// Clients work for so long.
const SPAN: Duration = Duration::from_secs(24);
const PURGES: Purges = Purges {
    every: Duration::from_secs(1),
    keep: 0,
    hold: 2,
};

/// Only the seed differs between its runs.
pub struct Case {
    /// As the command line has it.
    pub name: String,
    /// With a script.
    pub shape: Shape,
}

/// The JSON of a script's line `shape`.
#[derive(serde::Deserialize)]
struct Variant {
    nodes: Option<usize>,
    extent: Option<Extent>,
    /// The fields that differ from the usual plan.
    chaos_plan: Option<serde_json::Map<String, serde_json::Value>>,
    /// Of [`Shape`].
    #[serde(flatten)]
    fields: serde_json::Map<String, serde_json::Value>,
}

/// `fill` gets a cluster of so many nodes without work, and a generator that follows from the name.
fn case(
    name: String,
    nodes: usize,
    extent: Extent,
    fill: impl FnOnce(&mut Shape, &mut Prng),
) -> Case {
    let seed = seed_of(&name);
    let latency = Duration::from_micros(if extent == Extent::Lockstep {
        210
    } else {
        1_000
    });
    let script = Some(Script { seed, extent });
    let mut shape = Shape {
        shards: 2,
        clocks: vec![(0, 0); nodes],
        latency,
        script,
        ..Shape::default()
    };
    shape.habits.sticky = true;
    fill(&mut shape, &mut Prng::new(seed.into()));
    shape.faults.sort_by_key(|fault| fault.at);
    Case { name, shape }
}

fn change_knobs(shape: &mut Shape, prng: &mut Prng) {
    shape.knobs = (prng.next_u64(), 70);
}

/// All but those that are scripts.
#[must_use]
pub fn cases() -> Vec<Case> {
    let sweep = case("invalid-fields".into(), 1, Extent::Work, |shape, _| {
        shape.tenants = Tenant::invalid_fields()
    });
    [sweep]
        .into_iter()
        .chain(generated())
        .chain(tenants())
        .chain(faults())
        .chain(features())
        .collect()
}

/// One for each line `shape NAME JSON` of the script, which has the fields that differ from one node in lockstep.
///
/// # Errors
/// If that is no shape.
pub fn of_script(name: &str, text: &str) -> Result<Vec<Case>, serde_json::Error> {
    let of_line = |(variant, given): (&str, &str)| {
        let Variant {
            nodes,
            extent,
            chaos_plan,
            fields,
        } = serde_json::from_str(given)?;
        let (nodes, extent) = (nodes.unwrap_or(1), extent.unwrap_or(Extent::Lockstep));
        let Case { name, shape } =
            case(format!("script-{name}-{variant}"), nodes, extent, |_, _| ());
        let mut merged = serde_json::to_value(shape)?;
        fields
            .into_iter()
            .for_each(|(field, value)| merged[field] = value);
        if let Some(fields) = chaos_plan {
            merged["chaos_plan"] = serde_json::to_value(Plan::of_seed(1))?;
            fields
                .into_iter()
                .for_each(|(field, value)| merged["chaos_plan"][field] = value);
        }
        let text = if variant.ends_with("unchecked") {
            format!("{UNCHECKED}{text}")
        } else {
            text.into()
        };
        Ok(Case {
            name,
            shape: Shape {
                tenants: vec![Tenant::calls(text)],
                ..serde_json::from_value(merged)?
            },
        })
    };
    let joined = text.replace("\n ", " ");
    let shapes = Vec::from_iter(
        joined
            .lines()
            .filter_map(|line| line.strip_prefix("shape ")?.split_once(' ')),
    );
    if shapes.is_empty() {
        vec![("single", "{}")]
    } else {
        shapes
    }
    .into_iter()
    .map(of_line)
    .collect()
}

fn generated() -> Vec<Case> {
    // Nodes, feature level, whether values are varied, and whether limits and knobs are small.
    let variants = [
        ("plain", 1, features::NEWEST, false, false),
        ("varied", 1, features::NEWEST, true, false),
        ("small", 1, features::NEWEST, true, true),
        ("cluster", 3, features::NEWEST, true, false),
        ("small-cluster", 3, features::NEWEST, true, true),
        ("level-2", 1, 2, true, false),
        ("level-3", 3, 3, false, false),
    ];
    let of_topic = |(topic, name): (usize, &'static str)| {
        variants.map(|(variant, nodes, level, is_varied, is_small)| {
            case(
                format!("generated-{name}-{variant}"),
                nodes,
                Extent::Lockstep,
                |shape, prng| {
                    let lasts = Duration::from_secs(if nodes > 1 || level < features::NEWEST {
                        25
                    } else {
                        60
                    });
                    (shape.level, shape.tenants) = (
                        level,
                        vec![Tenant::generated_in_lockstep(
                            topic, lasts, is_varied, is_small,
                        )],
                    );
                    if is_small {
                        change_knobs(shape, prng);
                    }
                },
            )
        })
    };
    Tenant::topics().enumerate().flat_map(of_topic).collect()
}

fn tenants() -> Vec<Case> {
    let alone = |place: usize, nodes: usize| {
        let name = Tenant::of_each_kind(&mut Prng::new(0), CALM)[place].name();
        case(
            format!("tenant-{name}-{nodes}"),
            nodes,
            Extent::Work,
            |shape, prng| {
                shape
                    .tenants
                    .push(Tenant::of_each_kind(prng, CALM).swap_remove(place));
                if nodes > 1 {
                    change_knobs(shape, prng);
                }
            },
        )
    };
    (0..Tenant::of_each_kind(&mut Prng::new(0), CALM).len())
        .flat_map(|place| [alone(place, 1), alone(place, 3)])
        .collect()
}

/// Calls that a fault delays and cannot block.
fn add_work(shape: &mut Shape, prng: &mut Prng) {
    let is_plain = |it: &Operation| {
        matches!(
            it.action,
            Action::Start {
                follow: Follow::Nothing,
                ..
            } | Action::Signal
                | Action::Describe
                | Action::List
        )
    };
    let operations = Operation::draw(prng, Mix::EVEN, 40, 2, 6, SPAN)
        .into_iter()
        .filter(is_plain);
    (shape.clients, shape.operations) = (
        2,
        operations
            .map(|it| Operation {
                manner: Manner::Insist,
                ..it
            })
            .collect(),
    );
}

fn fault(kind: Kind, node: usize, seconds: u64) -> Fault {
    Fault {
        at: FAULT_AT,
        lasts: Duration::from_secs(seconds),
        node,
        kind,
    }
}

/// Each also with logs that are purged early, and other knobs.
fn faults() -> Vec<Case> {
    let (day, both) = (
        86_400_000,
        Kind::Partition {
            from: true,
            to: true,
        },
    );
    // Name, nodes, kind and seconds.
    let all = [
        ("none", 3, Kind::SlowDisk, 0),
        ("none-of-five", 5, Kind::SlowDisk, 0),
        ("crash-alone", 1, Kind::Crash(Crash::Power), 2),
        ("crash", 3, Kind::Crash(Crash::Process), 12),
        ("power-loss", 3, Kind::Crash(Crash::Power), 12),
        ("short-crash", 3, Kind::Crash(Crash::Process), 0),
        ("long-absence", 4, Kind::Crash(Crash::Power), 70),
        ("planned-stop", 3, Kind::PlannedStop, 3),
        ("planned-stop-alone", 1, Kind::PlannedStop, 1),
        ("stalled-disk", 3, Kind::StalledDisk, 15),
        ("hung-disk", 3, Kind::HungDisk, 25),
        ("disk-error", 3, Kind::DiskError(20), 5),
        ("full-disk", 3, Kind::FullDisk, 12),
        ("full-disk-alone", 1, Kind::FullDisk, 12),
        ("full-laggard", 3, Kind::FullLaggard, 6),
        ("partition", 3, both, 15),
        (
            "mute",
            3,
            Kind::Partition {
                from: true,
                to: false,
            },
            15,
        ),
        (
            "deaf",
            3,
            Kind::Partition {
                from: false,
                to: true,
            },
            15,
        ),
        ("cut-off", 3, Kind::cutting_off(0), 20),
        ("link", 3, Kind::NodeLink(1), 25),
        ("closed-port", 3, Kind::ClosedPort { inbound: true }, 25),
        ("blocked-calls", 3, Kind::ClosedPort { inbound: false }, 25),
        ("distant-node", 3, Kind::DistantNode(250), 30),
        ("resets", 3, Kind::Resets(80), 20),
        ("lost-answers", 3, Kind::LostAnswers(50), 15),
        ("pause", 3, Kind::Pause, 8),
        ("workers-die", 3, Kind::WorkersDie, 12),
        ("clock-ahead", 3, Kind::ClockJump(day), 0),
        ("clock-behind", 3, Kind::ClockJump(-5_000), 0),
        ("clock-ahead-alone", 1, Kind::ClockJump(3_600_000), 0),
        ("clock-behind-alone", 1, Kind::ClockJump(-20_000), 0),
        ("lost-disk", 3, Kind::LostDisk, 2),
        ("failing-disk", 3, Kind::FailingDisk(40), 2),
        ("damaged-block", 3, Kind::DamagedBlock, 2),
        ("engine-bug", 3, Kind::EngineBug(1), 12),
        ("engine-bug-alone", 1, Kind::EngineBug(1), 12),
        ("old-copy", 3, Kind::OldCopy, 8),
        ("old-copy-beside-laggard", 3, Kind::OldCopyBesideLaggard, 5),
        (
            "old-copy-during-restarts",
            3,
            Kind::OldCopyDuringRestarts,
            5,
        ),
        ("new-address", 3, Kind::NewAddress, 2),
        ("drain", 3, Kind::Drain, 10),
        ("drain-of-four", 4, Kind::Drain, 15),
        ("move", 4, Kind::Move(1), 0),
        ("remove", 4, Kind::Remove, 0),
        ("join", 4, Kind::Join, 0),
        (
            "stalled-leader",
            3,
            Kind::Aimed(Kind::AT_ANSWER, Blow::Stall),
            6,
        ),
    ];
    let of = |(name, nodes, kind, seconds): (&str, usize, Kind, u64)| {
        ["", "-small"].map(|variant| {
            case(
                format!("fault-{name}{variant}"),
                nodes,
                Extent::Work,
                |shape, prng| {
                    add_work(shape, prng);
                    shape.joiners = usize::from(kind == Kind::Join);
                    shape.faults = vec![fault(kind, shape.joiners * (nodes - 1), seconds)];
                    shape.rest = SPAN;
                    if !variant.is_empty() || kind == Kind::FullLaggard {
                        shape.purges = Some(PURGES);
                        change_knobs(shape, prng);
                    }
                },
            )
        })
    };
    all.into_iter().flat_map(of).collect()
}

type Feature = fn(&mut Shape, &mut Prng);

fn features() -> Vec<Case> {
    let all: [(&str, usize, Extent, Feature); 25] = [
        ("split", 3, Extent::Work, split),
        ("split-alone", 1, Extent::Work, split),
        ("autoscaling-by-size", 3, Extent::Work, |shape, _| {
            autoscale(shape, 10 << 10, 0)
        }),
        ("autoscaling-by-load", 4, Extent::Work, |shape, prng| {
            autoscale(shape, u64::MAX, 30);
            shape.tenants.push(Tenant::draw_hot_queue(prng, FAULT_AT));
        }),
        ("five-replicas", 5, Extent::Work, |shape, _| {
            (shape.replicas, shape.faults) = (
                5,
                [0, 1]
                    .map(|node| fault(Kind::Crash(Crash::Power), node, 12))
                    .into(),
            );
        }),
        ("no-majority", 3, Extent::Work, |shape, _| {
            shape.faults = [0, 1]
                .map(|node| fault(Kind::Crash(Crash::Process), node, 20))
                .into();
        }),
        ("wrong-clock", 3, Extent::Work, |shape, _| {
            shape.faults = [Kind::ClockJump(86_400_000), Kind::Crash(Crash::Process)]
                .map(|kind| fault(kind, 0, 1))
                .into();
        }),
        ("slow-joiner", 4, Extent::Work, |shape, prng| {
            (shape.joiners, shape.knobs) = (1, (prng.next_u64(), 100));
            shape.faults = vec![
                fault(Kind::Join, 3, 0),
                fault(Kind::DistantNode(300), 3, 30),
                fault(Kind::SlowDisk, 3, 30),
            ];
            shape.tenants.push(Tenant::draw_hot_queue(prng, FAULT_AT));
        }),
        ("large-results-far-away", 3, Extent::Work, |shape, prng| {
            (shape.buffer_bytes, shape.faults) =
                (16 << 10, vec![fault(Kind::DistantNode(100), 0, 30)]);
            shape.tenants.push(Tenant {
                at: CALM,
                ..Tenant::draw_large_results(prng, SPAN)
            });
        }),
        ("hot-queue-at-level-3", 3, Extent::Work, |shape, prng| {
            (shape.level, shape.knobs) = (3, (prng.next_u64(), 100));
            shape.tenants.push(Tenant::draw_hot_queue(prng, FAULT_AT));
        }),
        ("limits-in-a-split", 3, Extent::Work, |shape, prng| {
            shape
                .tenants
                .push(Tenant::draw_activities(prng, FAULT_AT, features::NEWEST));
            split(shape, prng);
        }),
        ("chaos-with-updates", 1, Extent::Work, |shape, prng| {
            let operations = Operation::draw(prng, Mix::EVEN, 150, 2, 6, SPAN).into_iter();
            shape.operations.extend(
                operations
                    .filter(|it| {
                        matches!(
                            it.action,
                            Action::Update { .. } | Action::UpdateWithStart { .. }
                        )
                    })
                    .map(|it| Operation {
                        label: format!("other-{}", it.label),
                        ..it
                    }),
            );
            shape.operations.sort_by_key(|it| it.at);
            shape.has_chaos = true;
        }),
        ("founding", 3, Extent::Work, members::disturb_founding),
        ("probes", 3, Extent::Work, |shape, _| {
            (shape.probes, shape.rest, shape.faults) =
                (true, FAULT_AT, vec![fault(Kind::PlannedStop, 1, 2)]);
        }),
        ("upgrade", 3, Extent::Work, |shape, prng| {
            upgrade::add(shape, prng, SPAN / 2)
        }),
        ("chaos", 1, Extent::Work, |shape, _| shape.has_chaos = true),
        ("versions", 3, Extent::Whole, |shape, _| {
            shape.habits.versioned = true
        }),
        ("access", 3, Extent::Work, |shape, prng| {
            access::add(shape, prng, SPAN / 2)
        }),
        ("backup", 4, Extent::Whole, |shape, _| {
            shape.backups = Some(SPAN / 2)
        }),
        ("backup-on-a-full-disk", 1, Extent::Whole, |shape, _| {
            (shape.backups, shape.faults) = (Some(SPAN / 2), vec![fault(Kind::FullDisk, 0, 10)]);
        }),
        ("archive", 4, Extent::Work, |shape, _| {
            (shape.archives, shape.purges) = (true, Some(PURGES))
        }),
        ("archive-outage", 1, Extent::Whole, |shape, _| {
            (shape.archives, shape.faults) = (true, vec![fault(Kind::StoreOutage, 0, 10)]);
        }),
        ("fence", 3, Extent::Work, |shape, _| {
            (shape.archives, shape.faults) = (true, vec![fault(Kind::Fence, 0, 3)])
        }),
        ("promotion", 1, Extent::Whole, |shape, _| {
            (shape.archives, shape.promotes) = (true, true)
        }),
        ("lost-majority", 3, Extent::Whole, lost_majority::add),
    ];
    let of = |(name, nodes, extent, add): (&str, usize, Extent, Feature)| {
        case(format!("feature-{name}"), nodes, extent, |shape, prng| {
            add_work(shape, prng);
            shape.rest = SPAN;
            add(shape, prng);
        })
    };
    all.map(of).into()
}

fn split(shape: &mut Shape, prng: &mut Prng) {
    shape.split(prng, shape.clocks.len(), SPAN / 2);
    shape.faults.clear();
    change_knobs(shape, prng);
}

fn autoscale(shape: &mut Shape, shard_bytes_max: u64, entry_millis: u64) {
    let (delay, entry_cost) = (Duration::from_secs(2), Duration::from_millis(entry_millis));
    (shape.autoscaling, shape.rest) = (
        Some(Autoscaling {
            delay,
            shard_bytes_max,
            shards_max: 4,
            entry_cost,
        }),
        2 * SPAN,
    );
}
