//! What `--dynamic-config-value` may change: a few settings of Temporal's dynamic configuration that clients and
//! workers notice.

use std::str::FromStr;
use std::time::Duration;

use mainstay_base::limits::{BLOB_SIZE_MAX, HISTORY_COUNT_SUGGEST, HISTORY_SIZE_SUGGEST};
use mainstay_base::{Limits, Live};
use mainstay_deployments::Settings as Deployments;

use crate::Failure;

type Set = fn(&mut DynamicConfig, &str, &str) -> Result<(), Failure>;

/// The keys that are known here, and what each of them sets. Any case will do, as in Temporal.
pub const KEYS: [(&str, Set); 14] = [
    ("frontend.WorkflowPauseEnabled", |config, key, value| {
        config.workflow_pause = parsed(key, value, "true or false")?;
        Ok(())
    }),
    // The rate limit of a namespace over all nodes, in calls per second; 0 for no limit.
    ("frontend.namespaceRPS", |config, key, value| {
        config.namespace_rps = parsed(key, value, "a number of calls a second")?;
        Ok(())
    }),
    // Events and bytes of a history from which its worker is told to continue as new.
    ("limit.historyCount.suggestContinueAsNew", |config, key, value| {
        let count: i64 = parsed(key, value, "a number")?;
        config.limits.history_count_suggest = if count > 0 { count } else { HISTORY_COUNT_SUGGEST };
        Ok(())
    }),
    ("limit.historySize.suggestContinueAsNew", |config, key, value| {
        let size: i64 = parsed(key, value, "a number of bytes")?;
        config.limits.history_size_suggest = if size > 0 { size } else { HISTORY_SIZE_SUGGEST };
        Ok(())
    }),
    // Payloads, headers and failures that are larger are refused.
    ("limit.blobSize.error", |config, key, value| {
        config.limits.blob_size = blob_size(key, value)? as u64;
        Ok(())
    }),
    // Whether workers register versions and people route workflows to them.
    ("system.enableDeploymentVersions", |config, key, value| {
        config.deployments.enabled = parsed(key, value, "true or false")?;
        Ok(())
    }),
    // How often a second all nodes together describe the worker deployments of a namespace; 0 for no limit.
    ("frontend.globalNamespaceWorkerDeploymentReadRPS", |config, key, value| {
        config.deployments.reads_per_second = parsed(key, value, "a number of calls a second")?;
        Ok(())
    }),
    // For how long after its last poll a worker keeps its version from being deleted.
    ("matching.PollerHistoryTTL", |config, key, value| {
        config.deployments.pollers_kept = duration(key, value)?;
        Ok(())
    }),
    // Worker deployments of a namespace, versions of a deployment, task queues of a version, versions of a task queue.
    ("matching.maxDeployments", |config, key, value| {
        config.deployments.deployments_max = count(key, value)?;
        Ok(())
    }),
    ("matching.maxVersionsInDeployment", |config, key, value| {
        config.deployments.versions_max = count(key, value)?;
        Ok(())
    }),
    ("matching.maxTaskQueuesInDeploymentVersion", |config, key, value| {
        config.deployments.queues_max = count(key, value)?;
        Ok(())
    }),
    ("matching.maxVersionsInTaskQueue", |config, key, value| {
        config.deployments.versions_of_queue_max = count(key, value)?;
        Ok(())
    }),
    // When a version that gets no more workflows is looked at first, and how often after that.
    ("matching.wv.VersionDrainageStatusVisibilityGracePeriod", |config, key, value| {
        config.deployments.drainage_grace = duration(key, value)?;
        Ok(())
    }),
    ("matching.wv.VersionDrainageStatusRefreshInterval", |config, key, value| {
        config.deployments.drainage_interval = duration(key, value)?;
        Ok(())
    }),
];

/// The settings that are known here.
#[derive(Debug, Default, PartialEq)]
pub struct DynamicConfig {
    pub workflow_pause: bool,
    pub namespace_rps: u32,
    pub limits: Limits,
    pub deployments: Deployments,
    /// Keys that mean nothing here.
    pub ignored: Vec<String>,
}

/// The same for a running server, which takes over what changes.
#[derive(Clone, Debug, Default)]
pub struct Tuning {
    pub workflow_pause: Live<bool>,
    pub namespace_rps: Live<u32>,
    pub limits: Live<Limits>,
    pub deployments: Live<Deployments>,
}

impl Tuning {
    pub fn set(&self, config: &DynamicConfig) {
        self.workflow_pause.set(config.workflow_pause);
        self.namespace_rps.set(config.namespace_rps);
        self.limits.set(config.limits);
        self.deployments.set(config.deployments);
    }
}

impl DynamicConfig {
    /// From pairs KEY=JSON.
    pub fn parse(pairs: &[String]) -> Result<Self, Failure> {
        let mut config = Self::default();
        for pair in pairs {
            let (key, value) =
                pair.split_once('=').ok_or_else(|| format!("--dynamic-config-value {pair} is not KEY=JSON"))?;
            match KEYS.iter().find(|(known, _)| key.eq_ignore_ascii_case(known)) {
                Some((_, set)) => set(&mut config, key, value)?,
                None => config.ignored.push(key.to_owned()),
            }
        }
        Ok(config)
    }

    /// What to tell about keys that mean nothing here.
    pub fn remarks(&self) -> Vec<String> {
        self.ignored.iter().map(|key| format!("dynamic config value {key} is not known here and ignored")).collect()
    }
}

/// No larger than the usual limit: a message must hold it, and what goes with it.
fn blob_size(key: &str, value: &str) -> Result<usize, Failure> {
    match parsed(key, value, "a number of bytes")? {
        size @ 1..=BLOB_SIZE_MAX => Ok(size),
        size => Err(format!("{key} is {size}, and must be 1 to {BLOB_SIZE_MAX}")),
    }
}

/// How many there may be of something: one at least.
fn count(key: &str, value: &str) -> Result<u32, Failure> {
    match parsed(key, value, "a number")? {
        0 => Err(format!("{key} is 0, and must be at least 1")),
        count => Ok(count),
    }
}

/// A time as Temporal writes it, such as `"1m30s"`; a bare number is seconds.
fn duration(key: &str, value: &str) -> Result<Duration, Failure> {
    let wrong = || format!("{key} is a time such as \"3m\" or \"15s\", not {value}");
    let mut rest = value.trim().trim_matches('"');
    if let Ok(seconds) = rest.parse() {
        return Ok(Duration::from_secs(seconds));
    }
    let mut total = Duration::ZERO;
    while !rest.is_empty() {
        let unit = rest.find(|c: char| !c.is_ascii_digit()).ok_or_else(wrong)?;
        let (number, after) = rest.split_at(unit);
        let end = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, next) = after.split_at(end);
        let millis: u64 = match unit {
            "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            _ => return Err(wrong()),
        };
        let number: u64 = number.parse().map_err(|_| wrong())?;
        let part = number.checked_mul(millis).map(Duration::from_millis).ok_or_else(wrong)?;
        total = total.checked_add(part).ok_or_else(wrong)?;
        rest = next;
    }
    if total.is_zero() { Err(wrong()) } else { Ok(total) }
}

fn parsed<T: FromStr>(key: &str, value: &str, what: &str) -> Result<T, Failure> {
    value.trim().parse().map_err(|_| format!("{key} is {what}, not {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[&str]) -> Result<DynamicConfig, Failure> {
        DynamicConfig::parse(&pairs.iter().map(|&pair| pair.to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn known_keys_are_obeyed_and_others_named() {
        let config = parse(&[
            "frontend.workflowpauseenabled=true",
            "limit.historyCount.suggestContinueAsNew=50",
            "limit.blobSize.error=10240",
            "frontend.namespacerps=2400",
            "frontend.enableUpdateWorkflowExecution=true",
        ]);
        let limits = Limits { history_count_suggest: 50, blob_size: 10_240, ..Limits::default() };
        let ignored = vec!["frontend.enableUpdateWorkflowExecution".to_owned()];
        let deployments = Deployments::default();
        let expected = DynamicConfig { workflow_pause: true, namespace_rps: 2400, limits, deployments, ignored };
        assert_eq!(config, Ok(expected));
        assert_eq!(parse(&[]), Ok(DynamicConfig::default()));
    }

    #[test]
    fn times_are_written_as_in_temporal() {
        let grace = |time: &str| {
            let pair = format!("matching.wv.versionDrainageStatusVisibilityGracePeriod={time}");
            parse(&[&pair]).map(|config| config.deployments.drainage_grace.as_millis())
        };
        assert_eq!((grace("\"15s\""), grace("\"1m30s\""), grace("7")), (Ok(15_000), Ok(90_000), Ok(7_000)));
        for wrong in ["\"\"", "\"s\"", "\"1d\"", "\"1.5s\"", "\"99999999999999999999s\"", "\"0s\""] {
            assert!(grace(wrong).is_err_and(|text| text.contains("is a time such as")), "{wrong}");
        }
    }

    #[test]
    fn what_is_wrong_is_said() {
        let said = |pair| parse(&[pair]).expect_err("wrong");
        assert_eq!(said("x"), "--dynamic-config-value x is not KEY=JSON");
        assert_eq!(said("limit.blobSize.error=0"), "limit.blobSize.error is 0, and must be 1 to 2097152");
        assert_eq!(
            said("limit.historySize.suggestContinueAsNew=much"),
            "limit.historySize.suggestContinueAsNew is a number of bytes, not much"
        );
    }
}
