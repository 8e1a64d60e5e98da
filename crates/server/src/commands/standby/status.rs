//! `standby status`: shows what the follower last wrote into its directory.

use std::path::Path;

use bytesize::ByteSize;
use mainstay_backup::standby::StandbyStatus;
use mainstay_base::Timestamp;
use mainstay_calendar::{rfc3339, rfc3339_nanos};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{StandbyCommandError, directory};
use crate::commands::backup::archive::age;
use crate::global_flags::Global;
use crate::output::{say, wants_json};

pub const STATUS: &str = "status.json";
/// A follower that has not reported for so long was killed, or hangs.
const STALE_NS: i64 = 10_000_000_000;

/// The content of `status.json`, which the follower rewrites as long as it runs.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub status: StandbyStatus,
    /// When the follower started.
    pub begun_ns: i64,
    pub written_ns: i64,
    /// False in the last report of a follower that has ended in an orderly way.
    pub is_running: bool,
}

impl Report {
    /// How far the standby may be behind the archive. An idle primary writes nothing, so this is not the age of the restore
    /// point.
    pub fn lag_seconds(&self, now_ns: i64) -> f64 {
        let since_ns = self
            .status
            .caught_up_ns
            .max(self.status.restore_point_ns)
            .unwrap_or(self.begun_ns);
        now_ns.saturating_sub(since_ns).max(0) as f64 / 1e9
    }

    /// The follower's problem, or that it does not run.
    fn problem(&self, now_ns: i64) -> Option<String> {
        let is_fresh = now_ns.saturating_sub(self.written_ns) < STALE_NS;
        if self.is_running && is_fresh {
            return self.status.problem.clone();
        }

        let last = self
            .status
            .problem
            .as_ref()
            .map(|problem| format!("; its last problem: {problem}"));
        Some(format!(
            "mainstay standby follow is not running{}",
            last.unwrap_or_default()
        ))
    }

    /// What `-o json` prints.
    pub fn json(&self, now_ns: i64) -> String {
        json!({
            "restore_point": self.status.restore_point_ns.map(|nanos| rfc3339_nanos(Timestamp::from_nanos(nanos))),
            "lag_seconds": self.lag_seconds(now_ns),
            "backlog_bytes": self.status.backlog_bytes,
            "primary_fenced": self.status.is_fenced,
            "problem": self.problem(now_ns).unwrap_or_default(),
        })
        .to_string()
    }

    /// The standby's status for a terminal: how recent its data is, its backlog, and what a promotion would risk.
    fn text(&self, now_ns: i64) -> String {
        let StandbyStatus {
            restore_point_ns,
            is_fenced,
            caught_up_ns,
            backlog_bytes,
            is_replica,
            ..
        } = self.status;
        let Some(point_ns) = restore_point_ns else {
            return "has no restore point yet: the full copy is not loaded".into();
        };

        let time = rfc3339(Timestamp::from_nanos(point_ns));
        let ago = |nanos: i64| age(now_ns.saturating_sub(nanos));
        let mut lines = vec![format!(
            "has everything up to {time} ({} ago)",
            ago(point_ns)
        )];
        if let Some(nanos) = caught_up_ns {
            lines.push(format!("was at the end of the archive {} ago", ago(nanos)));
        }
        if backlog_bytes > 0 {
            lines.push(format!(
                "{} are downloaded and not applied",
                ByteSize(backlog_bytes)
            ));
        }
        if is_fenced {
            lines.push("the primary is fenced, so a promotion loses nothing".into());
        }
        if is_replica {
            lines.push(
                "warning: it follows a replica of the archive, through which a promotion cannot fence the primary; follow the same \
                 bucket, never a replica"
                    .into(),
            );
        }
        lines.join("\n")
    }
}

/// Prints the status of the standby in `path`. Fails if it has a problem, or no follower runs.
pub fn run(global: &Global, path: &Path) -> Result<(), StandbyCommandError> {
    directory::examine(path)?;
    let report: Report = directory::read(path, STATUS)?.unwrap_or_default();
    let now_ns = TokioRuntime::wall_clock().as_nanos();

    say(if wants_json(global)? {
        report.json(now_ns)
    } else {
        report.text(now_ns)
    });

    match report.problem(now_ns) {
        Some(reason) => Err(StandbyCommandError::Unhealthy { reason }),
        None => Ok(()),
    }
}
