//! The kinds of faults, and one fault as a line of text.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// No fault holds a call for longer. It is far below the shortest time-outs that workflows have.
pub(crate) const DELAY_MAX_MS: u64 = 1_000;

/// A kind of fault, described by what the server does to inject it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Applies the completion of a workflow task and answers NOT_FOUND, so the next task replays the history.
    Forget,
    /// Fails a workflow task instead of completing it.
    Redo,
    /// Turns an activity's result into a failure that is retried at once.
    Again,
    /// Fails an attempt as soon as it has started, so that two run.
    Overlap,
    /// Carries out a client's call and answers UNAVAILABLE.
    Leader,
    /// Holds a worker's answer.
    Late,
    /// Holds a completion that ends its run.
    Race,
    /// Suggests continue-as-new.
    Suggest,
    /// Drops a worker's answer, so that its task times out.
    Timeout,
    /// Withholds a workflow's first task until a signal has arrived.
    Early,
    /// Has the worker replay the history that the same workflow had in another process.
    Restart,
    /// Turns an activity's result into a failure that is not retried.
    Fail,
}

impl Kind {
    /// Those after which correct code ends as it does without faults.
    pub const GENTLE: [Self; 10] = [
        Self::Forget,
        Self::Redo,
        Self::Again,
        Self::Overlap,
        Self::Leader,
        Self::Late,
        Self::Race,
        Self::Suggest,
        Self::Early,
        Self::Restart,
    ];

    /// Whether it runs an activity once more, if it strikes one.
    #[must_use]
    pub fn repeats(self) -> bool {
        matches!(self, Self::Again | Self::Overlap | Self::Timeout)
    }

    /// The kind's name in flags and files.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Forget => "forget",
            Self::Redo => "redo",
            Self::Again => "again",
            Self::Overlap => "overlap",
            Self::Leader => "leader",
            Self::Late => "late",
            Self::Race => "race",
            Self::Suggest => "suggest",
            Self::Timeout => "timeout",
            Self::Early => "early",
            Self::Restart => "restart",
            Self::Fail => "fail",
        }
    }
}

/// Why a text is no fault.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The first field is no kind of fault.
    #[error(
        "{0:?} is no fault; there are forget, redo, again, overlap, leader, late, race, suggest, early, restart, timeout and fail"
    )]
    Kind(String),
    /// The last field is no valid delay.
    #[error("the delay {0:?} is not 0ms to {DELAY_MAX_MS}ms")]
    Delay(String),
    /// The line has neither three nor four fields.
    #[error("it is not FAULT | WORKFLOW | PLACE, with an optional | DELAY")]
    Fields,
}

impl FromStr for Kind {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let mut all = Self::GENTLE.into_iter().chain([Self::Timeout, Self::Fail]);
        all.find(|kind| kind.name() == text)
            .ok_or_else(|| ParseError::Kind(text.into()))
    }
}

/// One fault at one place of one workflow.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fault {
    /// The workflow's name.
    pub workflow: String,
    /// The kind of the fault.
    pub kind: Kind,
    /// The activity, call or workflow task.
    pub place: String,
    /// How long a call or task is held, for the kinds that hold one.
    pub delay_ms: u64,
}

impl Fault {
    /// What happened, for a report.
    #[must_use]
    pub fn explanation(&self) -> String {
        let Self {
            place, delay_ms, ..
        } = self;
        let what = match self.kind {
            Kind::Forget => {
                format!("the worker lost its cache behind the {place}, and replayed the history")
            }
            Kind::Redo => format!("the answer to the {place} was lost, and the task ran once more"),
            Kind::Again => format!("the result of {place} was lost, and it ran once more"),
            Kind::Overlap => {
                format!(
                    "an attempt of {place} was given up, and still ran {delay_ms} ms later, beside the next"
                )
            }
            Kind::Leader => {
                format!("the {place} was carried out, answered UNAVAILABLE, and sent again")
            }
            Kind::Late => format!("the answer to {place} came {delay_ms} ms late"),
            Kind::Race => {
                format!("the {place} ended its run {delay_ms} ms late, and other calls went first")
            }
            Kind::Suggest => format!("continue-as-new was suggested from the {place} on"),
            Kind::Timeout => format!("the answer to {place} was lost, and it timed out"),
            Kind::Early => "no worker took the first task before the first signal".into(),
            Kind::Restart => "a new process replayed the history of the run without faults".into(),
            Kind::Fail => format!("{place} took effect, and then failed without a retry"),
        };
        format!("{}: {what}", self.kind.name())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} | {} | {}",
            self.kind.name(),
            self.workflow,
            self.place
        )?;
        if self.delay_ms > 0 {
            write!(f, " | {}ms", self.delay_ms)
        } else {
            Ok(())
        }
    }
}

impl FromStr for Fault {
    type Err = ParseError;

    /// Parses `KIND | WORKFLOW | PLACE`, optionally followed by a delay such as `| 20ms`.
    fn from_str(line: &str) -> Result<Self, ParseError> {
        let fields: Vec<_> = line.split('|').map(str::trim).collect();
        let (kind, workflow, place, delay) = match fields[..] {
            [kind, workflow, place] => (kind, workflow, place, "0ms"),
            [kind, workflow, place, delay] => (kind, workflow, place, delay),
            _ => return Err(ParseError::Fields),
        };

        let delay_ms = delay
            .strip_suffix("ms")
            .and_then(|ms| ms.parse().ok())
            .filter(|ms| *ms <= DELAY_MAX_MS)
            .ok_or_else(|| ParseError::Delay(delay.into()))?;

        Ok(Self {
            kind: kind.parse()?,
            workflow: workflow.into(),
            place: place.into(),
            delay_ms,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_as_it_was_written() {
        for line in [
            "again | Order order-* 1f2e #1 | activity charge #1",
            "late | A a 00 #2 > B #1 | task after b #1 | 300ms",
        ] {
            assert_eq!(
                line.parse::<Fault>()
                    .map(|fault| fault.to_string())
                    .as_deref(),
                Ok(line)
            );
        }
        assert_eq!("again | a".parse::<Fault>(), Err(ParseError::Fields));
        assert_eq!(
            "crash | a | b".parse::<Fault>(),
            Err(ParseError::Kind("crash".into()))
        );
        assert_eq!(
            "late | a | b | 5000ms".parse::<Fault>(),
            Err(ParseError::Delay("5000ms".into()))
        );
    }
}
