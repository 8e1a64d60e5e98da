//! Draws faults.

use std::time::Duration;

use mainstay_base::Prng;
use mainstay_sim_runtime::Crash;

use super::{Blow, Fault, Kind};
use crate::conventions::seed_of;

impl Kind {
    fn crash(prng: &mut Prng) -> Crash {
        if prng.below(2) == 0 {
            Crash::Power
        } else {
            Crash::Process
        }
    }

    /// The kind with this number, below [`Kind::ALL`].
    fn draw(prng: &mut Prng, number: usize) -> Self {
        match number {
            0 => Self::Crash(Self::crash(prng)),
            1 => Self::CrashInDisk(1 + prng.below(120), Self::crash(prng)),
            2 => Self::CrashInStart(prng.below(40_000)),
            3 => Self::StalledDisk,
            4 => Self::SlowDisk,
            5 => Self::DiskError(1 + prng.below(300)),
            6 => Self::FullDisk,
            7 => match prng.below(3) {
                0 => Self::Partition {
                    from: true,
                    to: false,
                },
                1 => Self::Partition {
                    from: false,
                    to: true,
                },
                _ => Self::Partition {
                    from: true,
                    to: true,
                },
            },
            8 => Self::WorkerLink,
            9 => Self::Loss(1 + prng.below(100)),
            10 => Self::SlowNetwork,
            11 => Self::Resets(20 + prng.below(81)),
            12 => Self::Pause,
            13 => {
                let size = [300, 3_000, 30_000, 3_600_000][prng.below(4) as usize];
                let size = 1 + prng.below(size) as i64;
                Self::ClockJump(if prng.below(2) == 0 { size } else { -size })
            }
            14 => Self::NodeLink(1 + prng.below(4) as usize),
            15 => Self::WorkersDie,
            16 if prng.below(3) == 0 => Self::HungLog,
            16 => Self::HungDisk,
            17 => Self::ClosedPort {
                inbound: prng.below(3) != 0,
            },
            18 => Self::DistantNode(20 + prng.below(281)),
            19 => Self::SlowLink(1 + prng.below(4) as usize, 20 + prng.below(281)),
            // Sparse and dense graphs.
            20 => Self::Graph(
                prng.next_u64()
                    & if prng.below(2) == 0 {
                        prng.next_u64()
                    } else {
                        u64::MAX
                    },
            ),
            21 => Self::NewAddress,
            22 => Self::Drain,
            23 => Self::LostAnswers(5 + prng.below(30)),
            _ => Self::aimed(prng, 0..Self::AT_NEXUS_RESULT),
        }
    }

    /// The partition graph in which a node is cut off from the other nodes, while clients reach it.
    #[must_use]
    pub fn cutting_off(node: usize) -> Self {
        Self::Graph(0xff << (8 * node) | 0x0101_0101_0101_0101 << node)
    }

    /// A fault that is aimed at one of these [`super::TARGETS`].
    pub fn aimed(prng: &mut Prng, targets: std::ops::Range<usize>) -> Self {
        let (target, blow) = Self::aim(prng, targets);
        Self::Aimed(target, blow)
    }

    /// The same as a [`Kind::AimedAtFirst`].
    pub fn aimed_at_first(prng: &mut Prng, targets: std::ops::Range<usize>) -> Self {
        let (target, blow) = Self::aim(prng, targets);
        Self::AimedAtFirst(target, blow)
    }

    /// A fault that is aimed at the mark of this name.
    pub fn aimed_at_mark(prng: &mut Prng, mark: &str) -> Self {
        Self::AimedAtMark(seed_of(mark), Self::aim(prng, 0..1).1)
    }

    fn aim(prng: &mut Prng, targets: std::ops::Range<usize>) -> (usize, Blow) {
        let crash = Self::crash(prng);
        let blow =
            [Blow::Crash(crash), Blow::CrashInDisk(crash), Blow::Stall][prng.below(3) as usize];
        (
            targets.start + prng.below(targets.len() as u64) as usize,
            blow,
        )
    }

    /// The first so many kinds are crashes, partitions and other clean failures.
    const CLEAN: usize = 16;
    /// All kinds that [`Kind::draw`] knows.
    const ALL: usize = 25;
}

impl Fault {
    /// A crash within a time.
    #[must_use]
    pub fn crash(prng: &mut Prng, within: Duration) -> Self {
        Self {
            kind: Kind::Crash(Kind::crash(prng)),
            ..Self::plain(prng, within)
        }
    }

    /// What a change of the cluster should bear: a node that dies, stands still, or is cut off.
    #[must_use]
    pub fn on_the_way(prng: &mut Prng, nodes: usize) -> Self {
        let number = [0, 0, 1, 1, 3, 7, 12, 14][prng.below(8) as usize];
        let kind = Kind::draw(prng, number);
        Self {
            kind,
            node: prng.below(nodes as u64) as usize,
            ..Self::plain(prng, Duration::from_secs(1))
        }
    }

    fn plain(prng: &mut Prng, within: Duration) -> Self {
        let at = Duration::from_micros(1 + prng.below(within.as_micros() as u64));
        let lasts = Duration::from_millis(1 + prng.below(3000));
        Self {
            at,
            lasts,
            node: 0,
            kind: Kind::Pause,
        }
    }

    /// A fault of any kind that lasts longer than any failover may take.
    #[must_use]
    pub fn lasting(prng: &mut Prng, nodes: usize, within: Duration) -> Self {
        // Every other one is a partial failure: those do their harm only by lasting.
        let first = if prng.below(2) == 0 { 0 } else { Kind::CLEAN };
        let number = first + prng.below((Kind::ALL - first) as u64) as usize;
        let (kind, lasts) = (
            Kind::draw(prng, number),
            Duration::from_millis(15_000 + prng.below(15_000)),
        );
        Self {
            kind,
            lasts,
            node: prng.below(nodes as u64) as usize,
            ..Self::plain(prng, within)
        }
    }

    /// Clean failures within a time.
    #[must_use]
    pub fn draw(prng: &mut Prng, count: u64, nodes: usize, within: Duration) -> Vec<Self> {
        Self::draw_of(prng, Kind::CLEAN, count, nodes, within)
    }

    /// The same, and partial failures.
    #[must_use]
    pub fn draw_any(prng: &mut Prng, count: u64, nodes: usize, within: Duration) -> Vec<Self> {
        Self::draw_of(prng, Kind::ALL, count, nodes, within)
    }

    /// Each kind has a weight of its own, so that runs differ in character.
    fn draw_of(
        prng: &mut Prng,
        kinds: usize,
        count: u64,
        nodes: usize,
        within: Duration,
    ) -> Vec<Self> {
        let weights: Vec<u64> = (0..kinds)
            .map(|_| [0, 0, 1, 1, 4][prng.below(5) as usize])
            .collect();
        let sum: u64 = weights.iter().sum();
        let mut faults: Vec<Self> = (0..if sum == 0 { 0 } else { count })
            .map(|_| {
                let mut place = prng.below(sum);
                let number = weights.iter().position(|weight| {
                    let here = place < *weight;
                    place = place.saturating_sub(*weight);
                    here
                });
                let kind = Kind::draw(prng, number.unwrap_or_default());
                let plain = Self::plain(prng, within);
                // Some last long enough for keep-alives and deadlines to act.
                let lasts = if prng.below(4) == 0 {
                    plain.lasts * 6
                } else {
                    plain.lasts
                };
                Self {
                    lasts,
                    kind,
                    node: prng.below(nodes as u64) as usize,
                    ..plain
                }
            })
            .collect();
        faults.sort_by_key(|fault| fault.at);
        faults
    }
}
