//! Draws batches that the stores must accept.

use bytes::Bytes;
use mainstay_base::Prng;
use mainstay_storage::{LogOp, LogStore, StateBatch};

use crate::model::{GROUPS, Model, POSITION};

const KEYS: u64 = 40;

pub struct Workload {
    pub random: Prng,
    /// Whether values are so large that write buffers fill, and the stores flush by themselves.
    pub is_heavy: bool,
}

impl Workload {
    pub fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    /// Mostly within a sector; sometimes over pages, over the 32 KiB blocks of the write-ahead log, or in a blob file.
    fn value(&mut self) -> Bytes {
        let size_max = match self.random.below(32) {
            0..8 if self.is_heavy => 4 << 20,
            8 => 1 << 20,
            0 => 80_000,
            1..5 => 6000,
            _ => 200,
        };
        let size = self.random.below(size_max) as usize;
        let mut value = self
            .random
            .next_u64()
            .to_be_bytes()
            .repeat(size.div_ceil(8));
        value.truncate(size);
        value.into()
    }

    fn small_value(&mut self) -> Bytes {
        format!("{:08x}", self.random.next_u64() as u32).into()
    }

    /// Operations of several groups, as the log's writer gathers them.
    pub fn log_batch(&mut self, model: &Model) -> Vec<LogOp> {
        let mut bounds: Vec<_> = (0..GROUPS)
            .map(|group| model.log.bounds(group).expect("in memory"))
            .collect();
        let mut ops = Vec::new();
        for _ in 0..=self.random.below(4) {
            let group = self.random.below(GROUPS.into()) as u32;
            let bounds = &mut bounds[group as usize];
            let after = |index: Option<u64>| index.map_or(0, |index| index + 1);
            let (begin, end) = (after(bounds.purged), after(bounds.last));
            let op = match self.random.below(10) {
                0 => LogOp::Vote {
                    group,
                    value: self.small_value(),
                },
                1 => LogOp::Committed {
                    group,
                    value: self.small_value(),
                },
                2 => LogOp::Truncate {
                    group,
                    from: end.saturating_sub(self.random.below(4)).max(begin),
                },
                // Beyond the end, as after a snapshot.
                3 => {
                    let (upto, mark) = (
                        begin + self.random.below(end - begin + 2),
                        self.small_value(),
                    );
                    LogOp::Purge {
                        group,
                        upto,
                        position: mark.iter().rev().copied().collect(),
                        mark,
                    }
                }
                _ => {
                    let entries = (0..=self.random.below(3)).map(|_| self.value()).collect();
                    LogOp::Append {
                        group,
                        first: end,
                        entries,
                    }
                }
            };
            *bounds = bounds.after(&op).expect("the operation follows");
            ops.push(op);
        }
        ops
    }

    pub fn state_batch(&mut self, model: &Model) -> StateBatch {
        let key = |number: u64| format!("k{number:02}");
        let mut batch = StateBatch::new();
        for _ in 0..=self.random.below(6) {
            let number = self.random.below(KEYS);
            match self.random.below(12) {
                0 => batch.delete_range(key(number), key(number + self.random.below(10))),
                1 | 2 => batch.delete(key(number)),
                _ => batch.put(key(number), self.value()),
            }
        }
        batch.put(POSITION, (model.position() + 1).to_be_bytes().to_vec());
        batch
    }
}
