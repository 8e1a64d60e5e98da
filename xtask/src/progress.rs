//! The line that says what a long step is doing and about how long it still takes, from what earlier steps took on this machine.

use std::fs;
use std::io::{IsTerminal, Write, stderr};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::setup;

/// How often the line is drawn: in place on a terminal, as a further line in a log.
const ON_TERMINAL: Duration = Duration::from_secs(1);
const IN_LOG: Duration = Duration::from_secs(30);

pub struct Progress {
    what: &'static str,
    began: Instant,
    /// How long it takes as a whole, if anything on this machine says so.
    expected: Option<Duration>,
    on_terminal: bool,
    drawn: Option<Instant>,
}

impl Progress {
    pub fn begin(what: &'static str, expected: Option<Duration>) -> Self {
        let on_terminal = stderr().is_terminal();
        let progress = Self {
            what,
            began: Instant::now(),
            expected,
            on_terminal,
            drawn: None,
        };
        match expected {
            Some(expected) => eprintln!("xtask: {what}; that takes about {}", in_words(expected)),
            None => eprintln!("xtask: {what}"),
        }
        progress
    }

    /// Corrects the estimate from the progress so far: `done` of `all` equal parts.
    pub fn expect_by_parts(&mut self, done: u32, all: u32) {
        if done > 0 {
            self.expected = Some(self.began.elapsed() * all / done);
        }
    }

    /// To be called often; draws when it is time.
    pub fn tell(&mut self, doing: &str) {
        let pause = if self.on_terminal {
            ON_TERMINAL
        } else {
            IN_LOG
        };
        if self.drawn.unwrap_or(self.began).elapsed() < pause {
            return;
        }
        self.drawn = Some(Instant::now());
        let line = self.line(self.began.elapsed(), doing);
        if self.on_terminal {
            eprint!("\r\x1b[K{line}");
            let _ = stderr().flush();
        } else {
            eprintln!("{line}");
        }
    }

    fn line(&self, elapsed: Duration, doing: &str) -> String {
        let left = match self.expected {
            Some(expected) if expected > elapsed => {
                format!(", about {} left", in_words(expected - elapsed))
            }
            Some(_) => ", nearly done".into(),
            None => String::new(),
        };
        format!(
            "xtask: {}: {}{left} ({doing})",
            self.what,
            in_words(elapsed)
        )
    }

    /// Leaves a clean line behind.
    pub fn end(self) -> Duration {
        let took = self.began.elapsed();
        if self.on_terminal && self.drawn.is_some() {
            eprint!("\r\x1b[K");
        }
        eprintln!("xtask: {}: done in {}", self.what, in_words(took));
        took
    }
}

fn in_words(time: Duration) -> String {
    let seconds = time.as_secs();
    if seconds < 60 {
        format!("{seconds} s")
    } else {
        format!("{} min {:02} s", seconds / 60, seconds % 60)
    }
}

/// How long a step took when this machine did it last.
pub fn remembered(step: &str) -> Option<Duration> {
    let text = fs::read_to_string(figure(step)?).ok()?;
    text.trim().parse().ok().map(Duration::from_secs)
}

/// If the time cannot be stored, the next estimate is missing; nothing else.
pub fn remember(step: &str, took: Duration) {
    if let Some(path) = figure(step) {
        let _ = path.parent().map(fs::create_dir_all);
        let _ = fs::write(path, took.as_secs().to_string());
    }
}

fn figure(step: &str) -> Option<PathBuf> {
    Some(setup::cache()?.join("seconds").join(step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_says_what_is_left() {
        let mut progress = Progress::begin("building", None);
        assert_eq!(
            progress.line(Duration::from_secs(5), "hyper"),
            "xtask: building: 5 s (hyper)"
        );
        progress.expected = Some(Duration::from_secs(300));
        let line = progress.line(Duration::from_secs(95), "hyper");
        assert_eq!(
            line,
            "xtask: building: 1 min 35 s, about 3 min 25 s left (hyper)"
        );
        assert_eq!(
            progress.line(Duration::from_secs(301), "x"),
            "xtask: building: 5 min 01 s, nearly done (x)"
        );
    }
}
