//! The node's clock history: the file `clock` beside `identity`.
//!
//! ```text
//! last = 1797717355…        the last reading of the wall clock, in nanoseconds
//! jump = 1797501234… 7200   the reading before a forward jump, and the seconds of uptime since; a line for each
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstay_node::{ClockHistory, ClockHistoryStore, ClockJump};

use super::{value_of, write_whole};

const FILE: &str = "clock";

/// The clock history of one data directory.
#[derive(Debug)]
pub struct ClockFile {
    directory: PathBuf,
}

impl ClockFile {
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_path_buf(),
        }
    }
}

impl ClockHistoryStore for ClockFile {
    fn load(&self) -> ClockHistory {
        // A missing or damaged file counts as an empty history.
        let text = std::fs::read_to_string(self.directory.join(FILE)).unwrap_or_default();
        let parse_jump = |line: &str| {
            let (from, uptime) = value_of(line, "jump")?.split_once(' ')?;
            Some(ClockJump {
                from_ns: from.parse().ok()?,
                uptime: Duration::from_secs(uptime.parse().ok()?),
            })
        };

        ClockHistory {
            last_ns: value_of(&text, "last")
                .and_then(|ns| ns.parse().ok())
                .unwrap_or_default(),
            jumps: text.lines().filter_map(parse_jump).collect(),
        }
    }

    fn save(&self, history: &ClockHistory) -> io::Result<()> {
        let mut text = format!("last = {}\n", history.last_ns);
        for jump in &history.jumps {
            text += &format!("jump = {} {}\n", jump.from_ns, jump.uptime.as_secs());
        }

        write_whole(&self.directory, FILE, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_read_back_and_a_damaged_one_counts_as_none() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = ClockFile::new(directory.path());
        assert_eq!(file.load(), ClockHistory::default());
        let jumps = [(5, 60), (7, 0)].map(|(from_ns, s)| ClockJump {
            from_ns,
            uptime: Duration::from_secs(s),
        });
        let history = ClockHistory {
            last_ns: 9,
            jumps: jumps.to_vec(),
        };
        file.save(&history).expect("is saved");
        assert_eq!(file.load(), history);
        std::fs::write(directory.path().join(FILE), "last = x\njump = 5\n").expect("is written");
        assert_eq!(file.load(), ClockHistory::default());
    }
}
