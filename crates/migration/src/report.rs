//! What a step has found and done. Its field names are the keys of `-o json`.

use std::collections::BTreeSet;

use serde::Serialize;

const LISTED_MAX: usize = 100;
/// A source's texts may have any length.
const TEXT_BYTES_MAX: usize = 2_000;

/// A blocker or a warning for the operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Finding {
    /// What the id is of, such as "workflow".
    pub kind: &'static str,
    /// Its id or name.
    pub id: String,
    /// What is wrong.
    pub problem: String,
    /// What to do.
    pub remedy: String,
}

impl Finding {
    pub(crate) fn new(kind: &'static str, id: &str, problem: &str, remedy: &str) -> Self {
        let [id, problem, remedy] = [id, problem, remedy]
            .map(|text| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned());
        Self {
            kind,
            id,
            problem,
            remedy,
        }
    }
}

/// A list of bounded size.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Findings {
    /// The first hundred distinct findings.
    pub listed: BTreeSet<Finding>,
    /// How many further findings were only counted.
    pub omitted: u64,
}

impl Findings {
    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub(crate) fn add(&mut self, finding: Finding) {
        if self.listed.len() < LISTED_MAX || self.listed.contains(&finding) {
            self.listed.insert(finding);
        } else {
            self.omitted += 1;
        }
    }
}

/// What the steps have found and done in one namespace.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Its name at the source.
    pub namespace: String,
    /// "none", or the phase in lower case.
    pub phase: String,
    /// The version of Temporal that the source says it is. `None` if it does not, or was not asked.
    pub source_version: Option<String>,
    /// How late the source's lists were. `None` if that was not measured.
    pub list_lag_seconds: Option<f64>,
    /// The open runs that the last pass listed at the source.
    pub open_runs: u64,
    /// The source's runs that have closed since `--closed-since`.
    pub closed_runs: u64,
    /// The source's schedules, paused or not.
    pub schedules: u64,
    /// The source's open standalone activities.
    pub standalone_activities: u64,
    /// How often this invocation has copied a run.
    pub copied_runs: u64,
    /// The runs that `--finish` has terminated at the source.
    pub terminated_runs: u64,
    /// Starts, signals and cancel requests that `--finish` has passed on.
    pub delivered_requests: u64,
    /// How long pausing the source and the final pass are expected to take.
    pub estimated_pause_seconds: Option<f64>,
    /// How long pausing the source and the final pass took.
    pub pause_seconds: Option<f64>,
    /// The value of `mainstay.filterRules` with which filters answer most like the source's. `None` if the source does not
    /// tell its visibility store.
    pub filter_rules: Option<&'static str>,
    /// The next phase does not begin while there is one.
    pub blockers: Findings,
    /// Findings that do not hold up the next phase.
    pub warnings: Findings,
}

impl Report {
    /// Turns the blockers into warnings.
    pub(crate) fn accept_blockers(&mut self) {
        let Findings { listed, omitted } = std::mem::take(&mut self.blockers);
        self.warnings.omitted += omitted;
        for finding in listed {
            self.warnings.add(finding);
        }
    }
}
