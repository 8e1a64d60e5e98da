//! Which coverage marks a series has reached, and in how many of its runs.

use std::fmt::Write as _;

use mainstay_base::mark::{self, Mark};

use super::report::Line;

/// A series of `swarm` with so many seeds fails if it leaves a mark unreached.
pub const LONG_SERIES: usize = 5_000;

/// How a series met a mark.
pub struct Reach {
    /// The mark.
    pub mark: Mark,
    /// In how many runs.
    pub runs: usize,
    /// How often in all.
    pub times: u64,
}

impl Reach {
    /// Whether a long series should have reached the mark, and has not. One seed in thousands needs a rare excuse.
    #[must_use]
    pub fn is_gap(&self) -> bool {
        self.runs == 0 && !self.mark.name.starts_with("rare excuse:")
    }
}

/// Every mark of this program, the rarest first.
#[must_use]
pub fn of(lines: &[Line]) -> Vec<Reach> {
    let reach = |mark: Mark| {
        let counts = lines.iter().filter_map(|line| line.marks.get(mark.name));
        Reach {
            mark,
            runs: counts.clone().count(),
            times: counts.sum(),
        }
    };
    let mut marks = mark::all();
    marks.dedup_by_key(|mark| mark.name);
    let mut all: Vec<Reach> = marks.into_iter().map(reach).collect();
    all.sort_by_key(|reach| reach.runs);
    all
}

/// A line for each.
pub fn table<'a>(reached: impl IntoIterator<Item = &'a Reach>) -> String {
    let mut text = format!("{:>7} {:>10}  mark\n", "runs", "times");
    for Reach { mark, runs, times } in reached {
        let file = mark
            .file
            .rsplit_once("/crates/")
            .map_or(mark.file, |(_, inside)| inside);
        let _ = writeln!(
            text,
            "{runs:>7} {times:>10}  {} ({file}:{})",
            mark.name, mark.line
        );
    }
    text
}
