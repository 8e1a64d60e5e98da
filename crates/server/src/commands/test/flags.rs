//! The flags of `mainstay test`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, value_parser};
use mainstay_base::text::{copying_mistake, to_utf8, validated};
use mainstay_chaos::{Fault, Faults, Kind, Plan, Profile};

use super::error::FaultsFileError;
use crate::serve::test_server::TestServerFlags;
use crate::{child, durations};

/// The largest file of faults in bytes: far more than the faults of a whole run take.
pub const FAULTS_FILE_MAX: u64 = 16 << 20;

/// Flags of `test`.
#[derive(Clone, Debug, Args)]
pub struct TestFlags {
    /// How many seeds to run.
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    pub seeds: u32,
    /// The first seed. Seed 1 forces a replay at every workflow task.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    pub first_seed: u32,
    /// Injects the faults of this file instead of those of seeds. A report writes one.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seeds", "first_seed", "only", "except", "rough", "fail_activities"])]
    pub faults: Option<PathBuf>,
    /// Injects only these faults: forget, redo, again, overlap, leader, late, race, suggest, early, restart, timeout, fail.
    #[arg(long, value_name = "FAULT", value_delimiter = ',', conflicts_with_all = ["except", "rough", "fail_activities"])]
    pub only: Vec<Kind>,
    /// Injects all faults but these.
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    pub except: Vec<Kind>,
    /// Also drops workers' answers, so that tasks time out. Each such fault takes up to 10 seconds.
    #[arg(long)]
    pub rough: bool,
    /// Also lets activities take effect and then fail without a retry. That changes results, so the tests must assert
    /// what holds either way.
    #[arg(long)]
    pub fail_activities: bool,
    /// A type of workflow or activity that gets no faults. Repeatable.
    #[arg(long, value_name = "TYPE")]
    pub spare: Vec<String>,
    /// A type of workflow whose tasks fail on purpose. Repeatable.
    #[arg(long, value_name = "TYPE")]
    pub may_fail: Vec<String>,
    /// A type of workflow whose result may depend on timing. Repeatable.
    #[arg(long, value_name = "TYPE")]
    pub may_differ: Vec<String>,
    /// Goes on after a seed has failed, and reports each type of workflow that fails.
    #[arg(long)]
    pub keep_going: bool,
    /// How many seeds run at once, each with its own server. The command must allow that.
    #[arg(long, short = 'j', value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..=64))]
    pub jobs: u16,
    /// The port of the server, for tests that do not read TEMPORAL_ADDRESS. Default: a free one.
    #[arg(long, conflicts_with = "jobs")]
    pub port: Option<u16>,
    /// How long one run of the command may take. Default: 30m without faults; with faults, ten times what that took (more
    /// with --jobs), plus 30s and 2s for each workflow.
    #[arg(long, value_name = "DURATION", value_parser = durations::some_seconds)]
    pub timeout: Option<u64>,
    /// How long the search for fewer faults may take, for each failure.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = durations::seconds)]
    pub shrink_for: u64,
    /// How often the faults of a report are tried, to say how reliably they fail.
    #[arg(long, value_name = "N", default_value_t = 5)]
    pub repeats: u16,
    /// Writes the results as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// Where the histories, faults and output of failures go.
    #[arg(long, value_name = "DIRECTORY", default_value = ".mainstay")]
    pub report_dir: PathBuf,
    #[command(flatten)]
    pub server: TestServerFlags,
    /// The command that runs your tests. It gets the server's address in TEMPORAL_ADDRESS.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

impl TestFlags {
    /// Returns the kinds of faults that seeds may inject.
    pub fn kinds(&self) -> BTreeSet<Kind> {
        if !self.only.is_empty() {
            return self.only.iter().copied().collect();
        }

        let mut kinds = BTreeSet::from(Kind::GENTLE);
        if self.rough {
            kinds.insert(Kind::Timeout);
        }
        if self.fail_activities {
            kinds.insert(Kind::Fail);
        }
        kinds.retain(|kind| !self.except.contains(kind));
        kinds
    }

    /// Returns what the servers of one run must know to inject `faults`.
    pub fn plan(&self, faults: Faults, profile: Profile) -> Plan {
        Plan {
            faults,
            profile,
            kinds: self.kinds(),
            spared: self.spare.iter().cloned().collect(),
            may_fail: self.may_fail.iter().cloned().collect(),
        }
    }

    /// Returns the command line that runs the same tests with the faults of a file.
    pub fn repeat_line(&self, faults: &Path) -> String {
        let mut words: Vec<OsString> = vec![
            "mainstay".into(),
            "test".into(),
            "--faults".into(),
            faults.into(),
        ];

        let port = self.port.iter().map(ToString::to_string).collect();
        let timeout = self
            .timeout
            .iter()
            .map(|seconds| format!("{seconds}s"))
            .collect();
        let repeated_flags = [
            ("--port", &port),
            ("--timeout", &timeout),
            ("--may-fail", &self.may_fail),
            ("--may-differ", &self.may_differ),
            ("--search-attribute", &self.server.search_attribute),
            ("--dynamic-config-value", &self.server.dynamic_config_value),
        ];
        for (flag, values) in repeated_flags {
            for value in values {
                words.extend([flag.into(), value.into()]);
            }
        }

        words.push("--".into());
        words.extend(self.command.iter().cloned());
        child::quoted(&words)
    }
}

/// Reads a file with one fault in each line. Empty lines and those that begin with `#` are skipped.
pub fn read_faults(file: &Path) -> Result<BTreeSet<Fault>, FaultsFileError> {
    let metadata = fs::metadata(file)?;
    if !metadata.is_file() || metadata.len() > FAULTS_FILE_MAX {
        return Err(FaultsFileError::NotASmallFile);
    }

    let bytes = fs::read(file)?;
    let text = to_utf8(&bytes).map_err(|_| FaultsFileError::InvalidUtf16)?;
    let text = validated(&text)?.replace("\r\n", "\n");

    let mut faults = BTreeSet::new();
    for (text, line) in text.split(['\n', '\r']).map(str::trim).zip(1..) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }

        let fault = text
            .parse::<Fault>()
            .map_err(|source| match copying_mistake(text) {
                Some(reason) => FaultsFileError::Miscopied { line, reason },
                None => FaultsFileError::InvalidFault { line, source },
            })?;
        faults.insert(fault);
    }

    if faults.is_empty() {
        return Err(FaultsFileError::Empty);
    }
    Ok(faults)
}
