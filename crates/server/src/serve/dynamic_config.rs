//! What `--dynamic-config-value` and `--dynamic-config-file` may change: a few settings of Temporal's dynamic
//! configuration that clients and workers notice.

mod error;
pub mod file;
mod keys;
mod others;
mod values;
mod yaml;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mainstay_base::{Limits, Live};
use mainstay_deployments::Settings as Deployments;
use mainstay_frontend::{NamespaceOverrides, NamespaceSettings, Switches};
use mainstay_nexus::Settings as Nexus;

pub use self::error::{DynamicConfigError, ValueError};
pub use self::keys::KEYS;
use self::values::bytes;

/// An invalid value in a flag stops the start only if its key's `since` is at most this feature level. Other keys were
/// ignored by an earlier release, whose command lines must keep working.
const FLAG_SINCE: u32 = 2;

/// The defaults of servers for development and tests, as KEY=JSON.
pub fn development_defaults() -> Vec<String> {
    vec![format!("{}=true", keys::TIME_SKIPPING)]
}

/// The parsed dynamic configuration.
#[derive(Debug, Default, PartialEq)]
pub struct DynamicConfig {
    pub workflow_pause: bool,
    pub switches: Switches,
    pub namespace_rps: u32,
    pub global_namespace_rps: u32,
    pub connection_age: Option<Duration>,
    pub retention_min: Option<Duration>,
    pub limits: Limits,
    pub deployments: Deployments,
    pub nexus: Nexus,
    /// The namespaces that have values of their own, by name.
    pub namespaces: BTreeMap<String, NamespaceSettings>,
    /// The limits of those namespaces whose limits differ from the server's.
    pub namespace_limits: BTreeMap<String, Limits>,
    pub protected_namespaces: Vec<String>,
    /// Keys that cannot be set here, with their values.
    pub ignored: Vec<(String, String)>,
    /// The errors of invalid values that were ignored.
    pub invalid: Vec<ValueError>,
    /// Keys whose value exceeds their ceiling, each with that ceiling, which applies instead.
    pub capped: Vec<(String, i64)>,
}

/// Whether a value takes effect.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    Obeyed,
    /// Obeyed in part, with an explanation of the difference.
    Partly(String),
    /// Ignored, with the reason.
    NotObeyed(String),
    /// It tunes a part of Temporal that does not exist here.
    Meaningless,
}

/// The dynamic configuration as live values, through which a running server sees changes. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Tuning {
    pub workflow_pause: Live<bool>,
    pub switches: Live<Switches>,
    pub namespace_rps: Live<u32>,
    pub connection_age: Live<Option<Duration>>,
    pub retention_min: Live<Option<Duration>>,
    pub limits: Live<Limits>,
    pub deployments: Live<Deployments>,
    pub nexus: Live<Arc<Nexus>>,
    pub overrides: NamespaceOverrides,
    pub protected_namespaces: Live<Vec<String>>,
}

impl Tuning {
    /// Publishes a new configuration.
    pub fn set(&self, config: &DynamicConfig) {
        self.workflow_pause.set(config.workflow_pause);
        self.switches.set(config.switches);
        self.namespace_rps.set(config.of_namespace().rps);
        self.connection_age.set(config.connection_age);
        self.retention_min.set(config.retention_min);
        self.limits.set(config.limits);
        self.protected_namespaces
            .set(config.protected_namespaces.clone());
        self.overrides.limits.set(config.namespace_limits.clone());
        self.deployments.set(config.deployments);
        self.nexus.set(Arc::new(config.nexus.clone()));
        self.overrides.set(config.namespaces.clone());
    }

    /// A frontend configuration that follows these live values.
    pub fn frontend(&self) -> mainstay_frontend::Config {
        let Self {
            workflow_pause,
            switches,
            namespace_rps,
            limits,
            deployments,
            overrides,
            ..
        } = self.clone();
        mainstay_frontend::Config {
            workflow_pause,
            switches,
            namespace_rps,
            limits,
            deployments,
            overrides,
            connection_age: self.connection_age.clone(),
            retention_min: self.retention_min.clone(),
            protected_namespaces: self.protected_namespaces.clone(),
            ..Default::default()
        }
    }
}

impl DynamicConfig {
    /// Parses pairs of the form KEY=JSON. A later pair overrides an earlier one.
    pub fn parse(pairs: &[String]) -> Result<Self, ValueError> {
        let mut config = Self::default();

        for pair in pairs {
            let Some((key, value)) = pair.split_once('=') else {
                return Err(ValueError::NotAPair { pair: pair.clone() });
            };
            let Some(known) = keys::key_of(key) else {
                config.ignored.push((key.to_owned(), value.to_owned()));
                continue;
            };

            match (known.set)(&mut config, key, value) {
                Ok(()) => {}
                // An earlier release ignored the newer keys, and its command lines must keep working. So an invalid
                // value is an error only for the older keys.
                Err(error) if known.since <= FLAG_SINCE => return Err(error),
                Err(error) => config.invalid.push(error),
            }
        }

        Ok(config)
    }

    /// The part of these settings that the frontend applies per namespace.
    fn of_namespace(&self) -> NamespaceSettings {
        NamespaceSettings {
            rps: if self.global_namespace_rps > 0 {
                self.global_namespace_rps
            } else {
                self.namespace_rps
            },
            deployment_reads: self.deployments.reads_per_second,
            workflow_pause: self.workflow_pause,
            switches: self.switches,
        }
    }

    /// Parses a size and clamps it to `0..=ceiling`; 0 stands for the default. A larger value is noted in `capped` and is
    /// no error, since earlier releases start with any value of the key.
    fn capped(&mut self, key: &str, value: &str, ceiling: i64) -> Result<i64, ValueError> {
        let size = bytes(key, value)?;
        if size > ceiling {
            self.capped.push((key.to_owned(), ceiling));
        }
        Ok(size.clamp(0, ceiling))
    }

    /// Like [`Self::capped`], for a limit that must be at least 1.
    fn limit(&mut self, key: &str, value: &str, ceiling: i64) -> Result<u32, ValueError> {
        u32::try_from(self.capped(key, value, ceiling)?)
            .ok()
            .filter(|max| *max > 0)
            .ok_or_else(|| ValueError::BelowOne {
                key: key.to_owned(),
                value: value.to_owned(),
            })
    }

    /// A remark for each ignored key that makes no difference here.
    pub fn remarks(&self) -> Vec<String> {
        let harmless = self.ignored.iter().filter(|(key, value)| {
            !matches!(others::judge(key, Some(value)), Verdict::NotObeyed(_))
        });
        harmless
            .map(|(key, _)| format!("dynamic config value {key} is not needed here"))
            .collect()
    }

    /// A warning for each value that is not obeyed, or only in part.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();

        for (key, value) in &self.ignored {
            if let Verdict::NotObeyed(why) = others::judge(key, Some(value)) {
                warnings.push(format!("dynamic config value {key} is ignored: {why}"));
            }
        }
        for error in &self.invalid {
            warnings.push(format!("dynamic config value is ignored: {error}"));
        }
        for (key, ceiling) in &self.capped {
            warnings.push(format!("dynamic config value {key}: {}", at_most(*ceiling)));
        }

        warnings
    }
}

/// The explanation for a value that was lowered to its ceiling.
fn at_most(ceiling: i64) -> String {
    format!("this limit can be at most {ceiling}, which applies instead")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[&str]) -> Result<DynamicConfig, ValueError> {
        DynamicConfig::parse(
            &pairs
                .iter()
                .map(|&pair| pair.to_owned())
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn known_keys_are_obeyed_and_others_named() {
        let config = parse(&[
            "frontend.workflowpauseenabled=true",
            "limit.historyCount.suggestContinueAsNew=50",
            "limit.blobSize.error=10240",
            "frontend.namespacerps=2400",
            "system.enableNexus=true",
        ]);
        let limits = Limits {
            history_count_suggest: 50,
            blob_size: 10_240,
            ..Limits::default()
        };
        let ignored = vec![("system.enableNexus".to_owned(), "true".to_owned())];
        let expected = DynamicConfig {
            workflow_pause: true,
            namespace_rps: 2400,
            limits,
            ignored,
            ..DynamicConfig::default()
        };
        assert_eq!(config, Ok(expected));
        assert_eq!(parse(&[]), Ok(DynamicConfig::default()));
    }

    #[test]
    fn times_are_written_as_in_temporal() {
        let grace = |time: &str| {
            let pair = format!("matching.wv.versionDrainageStatusVisibilityGracePeriod={time}");
            parse(&[&pair]).map(|config| config.deployments.drainage_grace.as_millis())
        };
        assert_eq!(
            (grace("\"15s\""), grace("\"1m30s\""), grace("7")),
            (Ok(15_000), Ok(90_000), Ok(7_000))
        );
        assert_eq!(
            (grace("\"1d\""), grace("30 s"), grace("1.5s")),
            (Ok(86_400_000), Ok(30_000), Ok(1_500))
        );
        assert_eq!(
            (grace("0"), grace("0.5"), grace("1000000h")),
            (Ok(0), Ok(500), Ok(3_600_000_000_000))
        );
        for wrong in [
            "\"\"",
            "\"s\"",
            "\"1mo\"",
            "-1",
            "nan",
            "\"99999999999999999999s\"",
            "\"0s\"",
        ] {
            assert!(
                grace(wrong)
                    .is_err_and(|error| error.to_string().contains("must be a duration such as")),
                "{wrong}"
            );
        }
    }

    #[test]
    fn sizes_may_have_a_unit() {
        for size in [
            "1048576",
            "1MiB",
            "\"1 MiB\"",
            "1024Ki",
            "1_048_576",
            "1.048576e+06",
        ] {
            let config = parse(&[&format!("limit.blobSize.error={size}")]);
            assert_eq!(
                config.map(|config| config.limits.blob_size),
                Ok(1 << 20),
                "{size}"
            );
        }
    }

    #[test]
    fn sizes_can_be_raised_up_to_their_ceilings() {
        let pairs = [
            "limit.blobSize.error=16MiB",
            "system.transactionSizeLimit=20MiB",
            "limit.historySize.error=1GiB",
        ];
        let config = parse(&pairs).expect("is fine");
        let Limits {
            blob_size,
            transaction_size,
            history_size,
            ..
        } = config.limits;
        assert_eq!(
            (blob_size, transaction_size, history_size),
            (16 << 20, 20 << 20, 256 << 20)
        );
        let said = "dynamic config value limit.historySize.error: this limit can be at most 268435456, which applies instead";
        assert_eq!(config.warnings(), [said]);
    }

    #[test]
    fn the_global_rate_comes_first_unless_it_is_zero() {
        let rps = |global| {
            parse(&[global, "frontend.namespaceRPS=5"]).map(|config| config.of_namespace().rps)
        };
        assert_eq!(
            [
                rps("frontend.globalNamespaceRPS=9"),
                rps("frontend.globalNamespaceRPS=0")
            ],
            [Ok(9), Ok(5)]
        );
    }

    #[test]
    fn wrong_value_that_a_release_ignored_is_only_reported() {
        let remarks = parse(&[
            "activity.enableStandalone=maybe",
            "matching.priorityLevels=0",
        ])
        .expect("starts")
        .warnings();
        assert!(
            remarks[0].contains("must be true or false")
                && remarks[1].contains("must be at least 1"),
            "{remarks:?}"
        );
    }

    #[test]
    fn what_is_wrong_is_said() {
        let said = |pair| parse(&[pair]).expect_err("wrong").to_string();
        assert_eq!(said("x"), "--dynamic-config-value x is not KEY=JSON");
        assert_eq!(
            said("limit.blobSize.error=0"),
            "limit.blobSize.error is 0, and must be 1 to 16777216"
        );
        assert_eq!(
            said("limit.historySize.suggestContinueAsNew=much"),
            "limit.historySize.suggestContinueAsNew must be a number of bytes, not much"
        );
    }
}
