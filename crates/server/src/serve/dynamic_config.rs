//! What `--dynamic-config-value` and `--dynamic-config-file` may change: a few settings of Temporal's dynamic
//! configuration that clients and workers notice.

pub mod file;
mod others;
mod yaml;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use mainstay_base::limits::{
    BLOB_SIZE_CEILING, HISTORY_COUNT_SUGGEST, HISTORY_SIZE_CEILING, HISTORY_SIZE_MAX, HISTORY_SIZE_SUGGEST,
    PENDING_MAX, TRANSACTION_SIZE_CEILING,
};
use mainstay_base::{Limits, Live};
use mainstay_deployments::Settings as Deployments;
use mainstay_frontend::{NamespaceOverrides, NamespaceSettings, Switches};
use mainstay_nexus::Settings as Nexus;

use crate::{Failure, durations};

type Set = fn(&mut DynamicConfig, &str, &str) -> Result<(), Failure>;

const TIME_SKIPPING: &str = "frontend.WorkflowTimeSkippingEnabled";

/// The keys that are known here, and what each of them sets. Any case will do, as in Temporal.
pub const KEYS: [(&str, Set); 33] = [
    ("frontend.WorkflowPauseEnabled", |config, key, value| {
        config.workflow_pause = truth(key, value)?;
        Ok(())
    }),
    // The rate limit of a namespace over all nodes, in calls per second; 0 for no limit.
    ("frontend.namespaceRPS", |config, key, value| {
        config.namespace_rps = parsed(key, value, "a number of calls a second")?;
        Ok(())
    }),
    // The same, and it comes first unless it is 0, as in Temporal.
    ("frontend.globalNamespaceRPS", |config, key, value| {
        config.global_namespace_rps = parsed(key, value, "a number of calls a second")?;
        Ok(())
    }),
    ("frontend.keepAliveMaxConnectionAge", |config, key, value| {
        // Earlier releases start with any value of this key.
        config.connection_age =
            duration(key, value).inspect_err(|_| config.ignored.push(format!("{key}={value}"))).ok();
        Ok(())
    }),
    // Events and bytes of a history from which its worker is told to continue as new.
    ("limit.historyCount.suggestContinueAsNew", |config, key, value| {
        let count: i64 = parsed(key, value, "a number")?;
        config.limits.history_count_suggest = if count > 0 { count } else { HISTORY_COUNT_SUGGEST };
        Ok(())
    }),
    ("limit.historySize.suggestContinueAsNew", |config, key, value| {
        let size = bytes(key, value)?;
        config.limits.history_size_suggest = if size > 0 { size } else { HISTORY_SIZE_SUGGEST };
        Ok(())
    }),
    // Payloads, headers and failures that are larger are refused.
    ("limit.blobSize.error", |config, key, value| {
        config.limits.blob_size = blob_size(key, value)?;
        Ok(())
    }),
    // Bytes of events that one completion of a workflow task may write.
    ("system.transactionSizeLimit", |config, key, value| {
        config.limits.transaction_size = config.capped(key, value, TRANSACTION_SIZE_CEILING as i64)?.unsigned_abs();
        Ok(())
    }),
    // Bytes of a history beyond which its run is terminated.
    ("limit.historySize.error", |config, key, value| {
        let size = config.capped(key, value, HISTORY_SIZE_CEILING)?;
        config.limits.history_size = if size > 0 { size } else { HISTORY_SIZE_MAX };
        Ok(())
    }),
    // Whether workers register versions and people route workflows to them.
    ("system.enableDeploymentVersions", |config, key, value| {
        config.deployments.enabled = truth(key, value)?;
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
    // Where completion callbacks may go, under the key's new name and its old one.
    ("callback.allowedAddresses", allowed_addresses),
    ("component.callbacks.allowedAddresses", allowed_addresses),
    // Where other servers send the results of this cluster's Nexus operations. "unset" is Temporal's default.
    ("component.nexusoperations.callback.endpoint.template", |config, key, value| {
        let template = serde_json::from_str(value).unwrap_or_else(|_| value.trim().to_owned());
        config.nexus.callback_template = if matches!(template.as_str(), "" | "unset") {
            String::new()
        } else {
            Nexus::check_template(&template).map(|()| template).map_err(|why| format!("{key} is {value}, but {why}"))?
        };
        Ok(())
    }),
    ("component.nexusoperations.useSystemCallbackURL", |config, key, value| {
        config.nexus.uses_system_callback = truth(key, value)?;
        Ok(())
    }),
    // Pending Nexus operations of one run.
    ("component.nexusoperations.limit.operation.concurrency", |config, key, value| {
        let count = count(key, value)?;
        config.capped.extend((count as usize > PENDING_MAX).then(|| (key.to_owned(), PENDING_MAX as i64)));
        config.nexus.operations_max = count.min(PENDING_MAX as u32);
        Ok(())
    }),
    ("nexusoperation.enableStandalone", |config, key, value| {
        config.nexus.has_standalone = truth(key, value)?;
        Ok(())
    }),
    ("history.enableSignalWithStartFromWorkflow", |config, key, value| {
        config.nexus.has_system_endpoint = truth(key, value)?;
        Ok(())
    }),
    ("activity.enableStandalone", |config, key, value| {
        truth(key, value).map(|on| config.switches.standalone_activities = on)
    }),
    ("activity.enableCallbacks", |config, key, value| {
        truth(key, value).map(|on| config.switches.activity_callbacks = on)
    }),
    ("history.enableUpdateCallbacks", |config, key, value| {
        truth(key, value).map(|on| config.switches.update_callbacks = on)
    }),
    ("frontend.workflowRulesAPIsEnabled", |config, key, value| {
        truth(key, value).map(|on| config.switches.workflow_rules = on)
    }),
    (TIME_SKIPPING, |config, key, value| truth(key, value).map(|on| config.switches.time_skipping = on)),
    // Temporal needs both of these. Here either does it.
    ("system.enableCancelActivityWorkerCommand", |config, key, value| {
        truth(key, value).map(|on| config.switches.worker_commands = on)
    }),
    ("frontend.WorkerCommandsEnabled", |config, key, value| {
        truth(key, value).map(|on| config.switches.worker_commands = on)
    }),
    // Pages are for completions that no message holds, so the limit on their size rises unless it is set.
    ("history.enableWorkflowTaskCompletionPagination", |config, key, value| {
        config.switches.completion_pages = truth(key, value)?;
        if config.switches.completion_pages && config.limits.transaction_size == 0 {
            config.limits.transaction_size = TRANSACTION_SIZE_CEILING as u64;
        }
        Ok(())
    }),
];

/// Servers for development and tests let workflows skip time, unless one of these pairs says otherwise.
pub fn with_time_skipping(mut pairs: Vec<String>) -> Vec<String> {
    pairs.insert(0, format!("{TIME_SKIPPING}=true"));
    pairs
}

/// Whether the value of a key is a list.
fn takes_list(key: &str) -> bool {
    key_of(key).is_some_and(|key| key.ends_with(".allowedAddresses"))
}

fn allowed_addresses(config: &mut DynamicConfig, key: &str, value: &str) -> Result<(), Failure> {
    let form = r#"[{"Pattern": "*.example.com:7243", "AllowInsecure": false}]"#;
    config.nexus.allowed_addresses =
        serde_json::from_str(value).map_err(|error| format!("{key} must be a list such as {form}: {error}"))?;
    Ok(())
}

/// For whom a key can have a value of its own.
#[derive(Clone, Copy)]
enum Scope {
    Server,
    Namespace,
}

fn scope(key: &str) -> Scope {
    match key {
        "frontend.namespaceRPS"
        | "frontend.globalNamespaceRPS"
        | "frontend.WorkflowPauseEnabled"
        | TIME_SKIPPING
        | "activity.enableStandalone"
        | "activity.enableCallbacks"
        | "history.enableUpdateCallbacks"
        | "frontend.workflowRulesAPIsEnabled"
        | "system.enableCancelActivityWorkerCommand"
        | "frontend.WorkerCommandsEnabled"
        | "history.enableWorkflowTaskCompletionPagination"
        | "frontend.globalNamespaceWorkerDeploymentReadRPS"
        | "limit.blobSize.error"
        | "limit.historySize.error"
        | "limit.historyCount.suggestContinueAsNew"
        | "limit.historySize.suggestContinueAsNew"
        | "system.transactionSizeLimit" => Scope::Namespace,
        _ => Scope::Server,
    }
}

/// A known key as [`KEYS`] spells it.
fn key_of(written: &str) -> Option<&'static str> {
    KEYS.iter().map(|(known, _)| *known).find(|known| written.eq_ignore_ascii_case(known))
}

/// The settings that are known here.
#[derive(Debug, Default, PartialEq)]
pub struct DynamicConfig {
    pub workflow_pause: bool,
    pub switches: Switches,
    pub namespace_rps: u32,
    pub global_namespace_rps: u32,
    pub connection_age: Option<Duration>,
    pub limits: Limits,
    pub deployments: Deployments,
    pub nexus: Nexus,
    /// Those that have values of their own, by name.
    pub namespaces: BTreeMap<String, NamespaceSettings>,
    /// Those of them whose limits differ from the server's.
    pub namespace_limits: BTreeMap<String, Limits>,
    /// Keys that mean nothing here.
    pub ignored: Vec<String>,
    /// Keys whose value is more than is possible here, each with what applies instead.
    pub capped: Vec<(String, i64)>,
}

/// The same for a running server, which takes over what changes.
#[derive(Clone, Debug, Default)]
pub struct Tuning {
    pub workflow_pause: Live<bool>,
    pub switches: Live<Switches>,
    pub namespace_rps: Live<u32>,
    pub connection_age: Live<Option<Duration>>,
    pub limits: Live<Limits>,
    pub deployments: Live<Deployments>,
    pub nexus: Live<Arc<Nexus>>,
    pub overrides: NamespaceOverrides,
}

impl Tuning {
    pub fn set(&self, config: &DynamicConfig) {
        self.workflow_pause.set(config.workflow_pause);
        self.switches.set(config.switches);
        self.namespace_rps.set(config.of_namespace().rps);
        self.connection_age.set(config.connection_age);
        self.limits.set(config.limits);
        self.overrides.limits.set(config.namespace_limits.clone());
        self.deployments.set(config.deployments);
        self.nexus.set(Arc::new(config.nexus.clone()));
        self.overrides.set(config.namespaces.clone());
    }

    /// The configuration of a frontend that obeys it.
    pub fn frontend(&self) -> mainstay_frontend::Config {
        let Self { workflow_pause, switches, namespace_rps, limits, deployments, overrides, .. } = self.clone();
        mainstay_frontend::Config {
            workflow_pause,
            switches,
            namespace_rps,
            limits,
            deployments,
            overrides,
            connection_age: self.connection_age.clone(),
            ..Default::default()
        }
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

    /// What these settings mean for a namespace.
    fn of_namespace(&self) -> NamespaceSettings {
        NamespaceSettings {
            rps: if self.global_namespace_rps > 0 { self.global_namespace_rps } else { self.namespace_rps },
            deployment_reads: self.deployments.reads_per_second,
            workflow_pause: self.workflow_pause,
            switches: self.switches,
        }
    }

    /// A size of at most `ceiling`; 0 for the default. More is no error, since earlier releases start with any value of the key.
    fn capped(&mut self, key: &str, value: &str, ceiling: i64) -> Result<i64, Failure> {
        let size = bytes(key, value)?;
        if size > ceiling {
            self.capped.push((key.to_owned(), ceiling));
        }
        Ok(size.clamp(0, ceiling))
    }

    /// What to tell about keys that mean nothing here, or not all that they say.
    pub fn remarks(&self) -> Vec<String> {
        let ignored =
            self.ignored.iter().map(|key| format!("dynamic config value {key} is not known here and ignored"));
        let capped =
            self.capped.iter().map(|(key, ceiling)| format!("dynamic config value {key}: {}", at_most(*ceiling)));
        ignored.chain(capped).collect()
    }
}

fn at_most(ceiling: i64) -> String {
    format!("this limit can be at most {ceiling}, which applies instead")
}

/// No larger than what rows and messages between nodes can hold, with what goes with it.
fn blob_size(key: &str, value: &str) -> Result<u64, Failure> {
    let size = bytes(key, value)?;
    let wrong = format!("{key} is {size}, and must be 1 to {BLOB_SIZE_CEILING}");
    match u64::try_from(size) {
        Ok(size) if size > BLOB_SIZE_CEILING as u64 => Err(format!(
            "{wrong}: payloads over {} MiB are not supported. Lower the value, and keep larger data outside of workflows",
            BLOB_SIZE_CEILING >> 20
        )),
        Ok(size @ 1..) => Ok(size),
        _ => Err(wrong),
    }
}

fn bytes(key: &str, value: &str) -> Result<i64, Failure> {
    size(value).and_then(|size| size.try_into().ok()).map_or_else(|| parsed(key, value, "a number of bytes"), Ok)
}

/// A number, or a size with its unit as `--disk-budget` takes it.
fn size(value: &str) -> Option<u64> {
    match number(value) {
        Some(number) => number.try_into().ok(),
        None => unquoted(value).parse::<ByteSize>().ok().map(|size| size.as_u64()),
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
    let wrong = || format!("{key} must be a duration such as \"3m\" or \"15s\", not {value}");
    let text = unquoted(value);
    let fraction = || Duration::try_from_secs_f64(text.parse().ok()?).ok();
    let span = durations::parse_or_number(text, Duration::from_secs(1)).ok().or_else(fraction).ok_or_else(wrong)?;
    if span.is_zero() && number(text) != Some(0) { Err(wrong()) } else { Ok(span) }
}

fn truth(key: &str, value: &str) -> Result<bool, Failure> {
    match unquoted(value).to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("{key} must be true or false, not {value}")),
    }
}

fn parsed<T: TryFrom<i64>>(key: &str, value: &str, what: &str) -> Result<T, Failure> {
    number(value).and_then(|number| number.try_into().ok()).ok_or_else(|| format!("{key} must be {what}, not {value}"))
}

/// A whole number, also as `1_000`, or as Helm writes a large one: `2.097152e+06`. `1.000` may mean 1 or 1000, and is none.
fn number(value: &str) -> Option<i64> {
    let text = unquoted(value).replace('_', "");
    let scientific = || text.parse::<f64>().ok().filter(|_| text.contains(['e', 'E']))?.to_string().parse().ok();
    text.parse().ok().or_else(scientific)
}

/// The flag takes JSON, in which a text has quotes.
fn unquoted(value: &str) -> &str {
    value.trim().trim_matches('"')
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
        let expected =
            DynamicConfig { workflow_pause: true, namespace_rps: 2400, limits, ignored, ..DynamicConfig::default() };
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
        assert_eq!((grace("\"1d\""), grace("30 s"), grace("1.5s")), (Ok(86_400_000), Ok(30_000), Ok(1_500)));
        assert_eq!((grace("0"), grace("0.5"), grace("1000000h")), (Ok(0), Ok(500), Ok(3_600_000_000_000)));
        for wrong in ["\"\"", "\"s\"", "\"1mo\"", "-1", "nan", "\"99999999999999999999s\"", "\"0s\""] {
            assert!(grace(wrong).is_err_and(|text| text.contains("must be a duration such as")), "{wrong}");
        }
    }

    #[test]
    fn sizes_may_have_a_unit() {
        for size in ["1048576", "1MiB", "\"1 MiB\"", "1024Ki", "1_048_576", "1.048576e+06"] {
            let config = parse(&[&format!("limit.blobSize.error={size}")]);
            assert_eq!(config.map(|config| config.limits.blob_size), Ok(1 << 20), "{size}");
        }
    }

    #[test]
    fn sizes_can_be_raised_up_to_their_ceilings() {
        let pairs = ["limit.blobSize.error=16MiB", "system.transactionSizeLimit=20MiB", "limit.historySize.error=1GiB"];
        let config = parse(&pairs).expect("is fine");
        let Limits { blob_size, transaction_size, history_size, .. } = config.limits;
        assert_eq!((blob_size, transaction_size, history_size), (16 << 20, 20 << 20, 256 << 20));
        let said =
            "dynamic config value limit.historySize.error: this limit can be at most 268435456, which applies instead";
        assert_eq!(config.remarks(), [said]);
    }

    #[test]
    fn the_global_rate_comes_first_unless_it_is_zero() {
        let rps = |global| parse(&[global, "frontend.namespaceRPS=5"]).map(|config| config.of_namespace().rps);
        assert_eq!([rps("frontend.globalNamespaceRPS=9"), rps("frontend.globalNamespaceRPS=0")], [Ok(9), Ok(5)]);
    }

    #[test]
    fn what_is_wrong_is_said() {
        let said = |pair| parse(&[pair]).expect_err("wrong");
        assert_eq!(said("x"), "--dynamic-config-value x is not KEY=JSON");
        assert_eq!(said("limit.blobSize.error=0"), "limit.blobSize.error is 0, and must be 1 to 16777216");
        assert_eq!(
            said("limit.historySize.suggestContinueAsNew=much"),
            "limit.historySize.suggestContinueAsNew must be a number of bytes, not much"
        );
    }
}
