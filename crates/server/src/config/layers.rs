//! The values of the configuration file and of the variables, under the names of their flags.
//!
//! Each value is validated by itself here, so that a mistake is reported with its line or variable. Whether the values
//! fit together is checked later, as if they had been typed.

use std::collections::BTreeMap;
use std::path::Path;

use super::definitions::{DYNAMIC, DYNAMIC_TABLE, Definitions, Setting};
use super::file::{Entry, Value};
use super::mistakes::truth;
use super::variables;
use crate::processes::Variables;
use crate::serve::dynamic_config::{DynamicConfig, KEYS};

/// How similar to a known key of the dynamic configuration an unknown one must be for a suggestion.
const DYNAMIC_SIMILARITY_MIN: f64 = 0.9;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    /// A line of the file.
    File(usize),
    /// The variable of this name.
    Variable(String),
    Flag,
}

impl Origin {
    /// Names the origin in a message. `file` is the configuration file.
    pub fn place(&self, file: Option<&Path>) -> String {
        match self {
            Self::Default => "default".into(),
            Self::File(line) => format!(
                "{}, line {line}",
                file.unwrap_or(Path::new("the file")).display()
            ),
            Self::Variable(name) => name.clone(),
            Self::Flag => "flag".into(),
        }
    }
}

/// A setting's value. Values of the dynamic configuration are given one by one, as `KEY=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingValue {
    pub name: String,
    pub values: Vec<String>,
    pub origin: Origin,
}

impl SettingValue {
    /// The key under which a later source overrides this value: the setting's name, or one key of the dynamic
    /// configuration.
    pub fn slot(&self) -> String {
        match self.values.as_slice() {
            [pair] if self.name == DYNAMIC => dynamic_slot(pair),
            _ => self.name.clone(),
        }
    }
}

/// The slot of a `KEY=VALUE` of the dynamic configuration, whose keys ignore case.
pub fn dynamic_slot(pair: &str) -> String {
    let key = pair.split_once('=').map_or(pair, |(key, _)| key);
    format!("{DYNAMIC_TABLE}.{}", key.to_ascii_lowercase())
}

/// A problem with one value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    pub origin: Origin,
    pub what: String,
}

impl Remark {
    /// The whole message. A remark on the file is prefixed with its line; one on a variable names it already.
    pub fn sentence(&self, file: Option<&Path>) -> String {
        match self.origin {
            Origin::File(_) => format!("{}: {}", self.origin.place(file), self.what),
            _ => self.what.clone(),
        }
    }
}

/// The values of the file and the variables, and the problems with them. What is added later overrides what was added
/// earlier.
#[derive(Debug, Default)]
pub struct Layers {
    /// The valid values, by [`SettingValue::slot`].
    pub given: BTreeMap<String, SettingValue>,
    /// Invalid values. They stop a start.
    pub wrong: Vec<Remark>,
    /// Unknown names. They do not stop a start, since a newer release may know them.
    pub unknown: Vec<Remark>,
    /// Unknown names that resemble a security setting, which the operator may believe to be in effect.
    pub insecure: Vec<Remark>,
    /// Variables that resemble no setting. They may belong to other tools, as `MAINSTAY_IMAGE` does.
    pub foreign: Vec<Remark>,
}

/// The home directory, for paths that begin with `~`. On a command line the shell expands those.
type Home<'a> = Option<&'a str>;

impl Layers {
    /// Validates and records the entries of the configuration file. Mistakes are collected in `self`. `home` replaces a
    /// leading `~` in paths.
    pub fn add_file(&mut self, definitions: &Definitions, entries: Vec<Entry>, home: Home<'_>) {
        // TOML itself does not see that `http-port` and `port` in `[http]` are the same setting.
        let mut line_of_setting: BTreeMap<String, usize> = BTreeMap::new();

        for entry in entries {
            let name = name_of(&entry.path);
            let Some(setting) = definitions
                .find(&name)
                .filter(|_| !is_in_dynamic_table(&entry))
            else {
                // The entry is no setting of the server, or it is in the table `[dynamic]` of Temporal's keys.
                self.add_other_entry(definitions, &entry);
                continue;
            };

            let key = entry.path.join(".");
            let origin = Origin::File(entry.line);
            if let Some(first) = line_of_setting.insert(name, entry.line) {
                let what = format!("{key} is in line {first} already, as {}", setting.key);
                self.wrong.push(Remark { origin, what });
                continue;
            }
            self.add(setting, &key, entry.value, origin, home);
        }
    }

    /// Handles an entry that names no flag: a setting in the wrong table, a dynamic value, or an unknown name.
    fn add_other_entry(&mut self, definitions: &Definitions, entry: &Entry) {
        let Entry { path, value, .. } = entry;
        let origin = Origin::File(entry.line);
        let is_dynamic = is_in_dynamic_table(entry);

        match misplaced(definitions, path, entry.below.as_deref()) {
            // A list is invalid in `[dynamic]`, whatever its name.
            Some((_, what)) if is_dynamic && !matches!(value, Value::One(_)) => {
                self.wrong.push(Remark { origin, what });
            }
            Some((meant, what)) => self.add_unknown(Some(meant), Remark { origin, what }),
            None if is_dynamic => self.add_dynamic(&path[1..].join("."), value, &origin),
            None => {
                let meant = definitions.nearest(&name_of(path));
                let what = unknown(&path.join("."), meant.map(|setting| setting.key.as_str()));
                self.add_unknown(meant, Remark { origin, what });
            }
        }
    }

    /// Validates and records the environment variables, all of whose names begin with `MAINSTAY_`. They override what
    /// was added before. Mistakes are collected in `self`.
    pub fn add_variables(
        &mut self,
        definitions: &Definitions,
        variables: &Variables,
        home: Home<'_>,
    ) {
        for (variable, value) in variables {
            // This skips empty variables, `MAINSTAY_CONFIG`, and those that Kubernetes injects.
            if !variables::is_meant(variable, value) {
                continue;
            }
            let Some(setting) = definitions.find(&variables::setting(variable)) else {
                self.add_unknown_variable(definitions, variable);
                continue;
            };

            let origin = Origin::Variable(variable.clone());
            let value = match value {
                Ok(text) if setting.is_list() => Value::Many(variables::parts(text)),
                Ok(text) => Value::One(text.clone()),
                Err(_) => {
                    let what = format!("{variable} is not UTF-8");
                    self.wrong.push(Remark { origin, what });
                    continue;
                }
            };
            self.add(setting, variable, value, origin, home);
        }
    }

    fn add_unknown_variable(&mut self, definitions: &Definitions, variable: &str) {
        let meant = definitions.nearest(&variables::setting(variable));
        let suggestion = meant.map(|setting| variables::variable(&setting.name));
        let remark = Remark {
            origin: Origin::Variable(variable.to_owned()),
            what: unknown(variable, suggestion.as_deref()),
        };

        if meant.is_some() {
            self.add_unknown(meant, remark);
        } else {
            self.foreign.push(remark);
        }
    }

    /// Records an unknown name, with a warning if the setting that was probably `meant` concerns security.
    fn add_unknown(&mut self, meant: Option<&Setting>, mut remark: Remark) {
        if !meant.is_some_and(Setting::is_of_security) {
            self.unknown.push(remark);
            return;
        }

        let separator = if remark.what.ends_with('?') {
            " "
        } else {
            ". "
        };
        remark.what += separator;
        remark.what += "That is a security setting, and this does not set it";
        self.insecure.push(remark);
    }

    /// Validates a setting's value and records it. `called` is the key or variable as the operator wrote it.
    fn add(
        &mut self,
        setting: &Setting,
        called: &str,
        value: Value,
        origin: Origin,
        home: Home<'_>,
    ) {
        let values = match flag_values(setting, value, home) {
            Ok(values) => values,
            Err(what) => {
                let what = format!("{called} {what}");
                self.wrong.push(Remark { origin, what });
                return;
            }
        };

        if setting.name == DYNAMIC {
            self.add_dynamic_pairs(called, &values, &origin);
            return;
        }

        // A switch has been validated above. Logging reads its variable itself, and only warns if that is invalid.
        let is_log_filter =
            matches!(&origin, Origin::Variable(name) if name == variables::LOG_FILTER);
        if !setting.is_switch()
            && !is_log_filter
            && let Some(what) = first_refusal(setting, called, &values)
        {
            self.wrong.push(Remark { origin, what });
            return;
        }

        let given = SettingValue {
            name: setting.name.clone(),
            values,
            origin,
        };
        // The slot is the key under which a later source overrides this value. Here it is the setting's name.
        self.given.insert(given.slot(), given);
    }

    /// Adds values of the dynamic configuration that are written as for the flag: `KEY=JSON`.
    fn add_dynamic_pairs(&mut self, called: &str, pairs: &[String], origin: &Origin) {
        for pair in pairs {
            match pair.split_once('=') {
                Some((key, value)) => self.add_dynamic(key, &Value::One(value.into()), origin),
                None => self.wrong.push(Remark {
                    origin: origin.clone(),
                    what: format!("{called} {pair} is not KEY=JSON"),
                }),
            }
        }
    }

    /// Validates one value of the dynamic configuration and records it.
    fn add_dynamic(&mut self, key: &str, value: &Value, origin: &Origin) {
        let remark = |what| Remark {
            origin: origin.clone(),
            what,
        };
        let Value::One(value) = value else {
            self.wrong.push(remark(format!(
                "{DYNAMIC_TABLE}.{key} is one value, not a list"
            )));
            return;
        };

        let pair = format!("{key}={value}");
        match DynamicConfig::parse(std::slice::from_ref(&pair)) {
            Err(error) => self.wrong.push(remark(error.to_string())),
            // The key is not one that can be set here. That is reported, but does not stop a start.
            Ok(config) if !config.ignored.is_empty() => {
                let suggestion =
                    nearest_dynamic_key(key).map(|known| format!("{DYNAMIC_TABLE}.{known}"));
                let what = unknown(&format!("{DYNAMIC_TABLE}.{key}"), suggestion.as_deref());
                self.unknown.push(remark(what));
            }
            Ok(_) => {
                let given = SettingValue {
                    name: DYNAMIC.into(),
                    values: vec![pair],
                    origin: origin.clone(),
                };
                self.given.insert(given.slot(), given);
            }
        }
    }
}

fn is_in_dynamic_table(entry: &Entry) -> bool {
    entry.path.len() > 1 && entry.path[0] == DYNAMIC_TABLE
}

/// The known key of the dynamic configuration that `key` is probably a typo of.
fn nearest_dynamic_key(key: &str) -> Option<&'static str> {
    KEYS.iter()
        .map(|known| (strsim::jaro(known.name, key), known.name))
        .filter(|(similarity, _)| *similarity > DYNAMIC_SIMILARITY_MIN)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, name)| name)
}

/// The message for the first of `values` that the setting's flag rejects. It does not quote a secret.
fn first_refusal(setting: &Setting, called: &str, values: &[String]) -> Option<String> {
    let (value, why) = values
        .iter()
        .find_map(|value| Some((value, setting.refusal(value)?)))?;

    let shown = if setting.is_secret() {
        "that".into()
    } else {
        format!("{value:?}")
    };
    Some(format!("{called} cannot be {shown}: {why}"))
}

/// The name of the flag that a key with its tables stands for.
fn name_of(path: &[String]) -> String {
    path.join("-").replace('_', "-")
}

/// Recognizes a setting that is in the wrong table, as any line that is appended to a file with tables is. Returns the
/// setting, and a message that says where to move it.
///
/// `path` is the entry's tables and key. `first_table` is the file's first header, such as `[peer]`, or `None` if the
/// entry is above all tables.
fn misplaced<'a>(
    definitions: &'a Definitions,
    path: &[String],
    first_table: Option<&str>,
) -> Option<(&'a Setting, String)> {
    let first_table = first_table?;
    let (table, inside) = path.split_first()?;
    let name = name_of(inside);

    // All of Temporal's keys have a dot, so a single word in `[dynamic]` is a misplaced setting even if it has a typo.
    let misspelled = || {
        definitions
            .nearest(&name)
            .filter(|_| table == DYNAMIC_TABLE && inside.len() == 1)
    };
    let meant = definitions.find(&name).or_else(misspelled)?;

    let remedy = match meant.key.split_once('.') {
        Some((table, key)) => format!("write it as {key} below [{table}]"),
        None if meant.name == name => format!("move it above {first_table}"),
        None => format!("write it as {} above {first_table}", meant.key),
    };
    let what = format!(
        "{} is not a setting of the table [{table}]; {remedy}",
        inside.join(".")
    );

    Some((meant, what))
}

/// The message for an unknown name, with a suggestion if there is one.
fn unknown(called: &str, nearest: Option<&str>) -> String {
    match nearest {
        Some(nearest) => format!("{called} is not a setting; did you mean {nearest}?"),
        None => format!("{called} is not a setting"),
    }
}

/// Why a value has the wrong shape for its setting. The message follows the setting's name.
#[derive(Debug, thiserror::Error)]
enum ShapeError {
    #[error("must be true or false, not {text:?}")]
    NotBoolean { text: String },
    #[error("is one value, not a list")]
    List,
    #[error("is a value or a list of values, not a table")]
    Table,
    #[error("is {path}, and only a shell knows whose home that is; write the whole path")]
    UnknownHome { path: String },
}

/// Converts a value into the texts that its flag takes, one for each occurrence of the flag.
fn flag_values(setting: &Setting, value: Value, home: Home<'_>) -> Result<Vec<String>, ShapeError> {
    let values = match value {
        Value::One(text) if setting.is_switch() => {
            let is_on = truth(&text).ok_or(ShapeError::NotBoolean { text })?;
            return Ok(vec![is_on.to_string()]);
        }
        Value::One(text) => vec![text],
        Value::Many(all) if setting.is_list() => all,
        Value::Many(_) => return Err(ShapeError::List),
        Value::Strange => return Err(ShapeError::Table),
    };

    if !setting.is_path() {
        return Ok(values);
    }
    values
        .into_iter()
        .map(|path| expand_home(path, home))
        .collect()
}

/// Expands a leading `~` or `~/`. Another user's home, as in `~alice`, is an error.
fn expand_home(path: String, home: Home<'_>) -> Result<String, ShapeError> {
    match (path.strip_prefix('~'), home) {
        (None, _) => Ok(path),
        (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => {
            Ok(format!("{home}{rest}"))
        }
        (Some(_), _) => Err(ShapeError::UnknownHome { path }),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::definitions::Which;
    use super::super::file::entries;
    use super::*;
    use crate::cli::Cli;

    fn layers(file: &str, variables: &[(&str, &str)]) -> Layers {
        let definitions = Definitions::of(&Cli::command(), Which::Start);
        let mut layers = Layers::default();
        layers.add_file(
            &definitions,
            entries(file.as_bytes()).expect("is TOML"),
            Some("/home/me"),
        );
        let variables = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Ok((*value).to_owned())))
            .collect();
        layers.add_variables(&definitions, &variables, None);
        layers
    }

    fn said(remarks: &[Remark]) -> Vec<&str> {
        remarks.iter().map(|remark| remark.what.as_str()).collect()
    }

    #[test]
    fn a_setting_has_many_spellings_in_a_file() {
        for file in [
            "http-port = 7",
            "http.port = 7",
            "[http]\nport = 7",
            "http_port = \"7\"",
            "http = { port = 7 }",
        ] {
            let layers = layers(file, &[]);
            assert_eq!(layers.given["http-port"].values, ["7"], "{file}");
            assert!(
                layers.wrong.is_empty() && layers.unknown.is_empty(),
                "{file}"
            );
        }
        let twice = layers("http-port = 7\n[http]\nport = 8", &[]);
        assert_eq!(
            said(&twice.wrong),
            ["http.port is in line 1 already, as http.port"]
        );
    }

    #[test]
    fn variables_come_after_the_file() {
        let layers = layers(
            "insecure = true\njoin = ['a:1']\n[dynamic]\nlimit.historyCount.suggestContinueAsNew = 9",
            &[
                ("MAINSTAY_INSECURE", "off"),
                ("MAINSTAY_JOIN", "b:1, c:1"),
                (
                    "MAINSTAY_DYNAMIC_CONFIG_VALUE",
                    "limit.historycount.suggestcontinueasnew=10",
                ),
                ("MAINSTAY_SHARDS", ""),
            ],
        );
        let values = |slot: &str| layers.given[slot].values.join(" ");
        assert_eq!(
            (values("insecure"), values("join")),
            ("false".into(), "b:1 c:1".into())
        );
        assert_eq!(
            layers.given["insecure"].origin,
            Origin::Variable("MAINSTAY_INSECURE".into())
        );
        let counts = "dynamic.limit.historycount.suggestcontinueasnew";
        assert_eq!(values(counts), "limit.historycount.suggestcontinueasnew=10");
        assert_eq!(layers.given.len(), 3);
    }

    #[test]
    fn a_setting_in_the_wrong_table_is_told_its_place() {
        let layers = layers(
            "[peer]\n[log]\nshards = 4\n[dynamic]\ndata-dir = 'd'\nhttp-port = 1\nreplica = 3",
            &[],
        );
        assert_eq!(
            said(&layers.unknown),
            [
                "shards is not a setting of the table [log]; move it above [peer]",
                "data-dir is not a setting of the table [dynamic]; move it above [peer]",
                "http-port is not a setting of the table [dynamic]; write it as port below [http]",
                "replica is not a setting of the table [dynamic]; write it as replicas above [peer]",
            ]
        );
    }

    #[test]
    fn near_misses_of_security_settings_are_kept_apart() {
        let file = "require-client-certs = true\nshard = 4\n[jwt]\naudiences = 'a'\n[dynamic]\naccess-rules = 'r'";
        let layers = layers(file, &[("MAINSTAY_CERT_DIR", "c"), ("MAINSTAY_IMAGE", "i")]);
        assert_eq!(
            said(&layers.unknown),
            ["shard is not a setting; did you mean shards?"]
        );
        let meant = [
            "mean require-client-cert?",
            "mean jwt.audience?",
            "move it above [jwt].",
            "MAINSTAY_CERTS_DIR?",
        ];
        assert_eq!(layers.insecure.len(), meant.len());
        for (said, meant) in said(&layers.insecure).into_iter().zip(meant) {
            assert!(
                said.ends_with(&format!(
                    "{meant} That is a security setting, and this does not set it"
                )),
                "{said}"
            );
        }
    }

    #[test]
    fn homes_are_found() {
        assert_eq!(
            layers("data-dir = '~/data'", &[]).given["data-dir"].values,
            ["/home/me/data"]
        );
        let whose = layers("data-dir = '~you/data'", &[]);
        let wanted = "data-dir is ~you/data, and only a shell knows whose home that is; write the whole path";
        assert_eq!(said(&whose.wrong), [wanted]);
    }

    #[test]
    fn what_is_wrong_is_named_with_the_nearest_name() {
        let layers = layers(
            "data-directory = 'd'\ninsecure = 'maybe'\nlisten = ['a', 'b']\n[http]\nport = 70000\n[[rule]]\na = 1\n\
             [dynamic]\nlimit.blobSize.eror = 1\nlimit.blobSize.error = 0",
            &[
                ("MAINSTAY_DATA_DIRECTORY", "d"),
                ("MAINSTAY_LOG_FILTER", "=="),
                ("MAINSTAY_LOG_SLOW_MS", "x"),
                ("MAINSTAY_BIN", "b"),
            ],
        );
        assert_eq!(said(&layers.foreign), ["MAINSTAY_BIN is not a setting"]);
        assert_eq!(
            said(&layers.unknown),
            [
                "data-directory is not a setting; did you mean data-dir?",
                "rule is not a setting",
                "dynamic.limit.blobSize.eror is not a setting; did you mean dynamic.limit.blobSize.error?",
                "MAINSTAY_DATA_DIRECTORY is not a setting; did you mean MAINSTAY_DATA_DIR?",
            ]
        );
        assert_eq!(
            said(&layers.wrong),
            [
                "insecure must be true or false, not \"maybe\"",
                "listen is one value, not a list",
                "http.port cannot be \"70000\": it must be 0 to 65535",
                "limit.blobSize.error is 0, and must be 1 to 16777216",
                "MAINSTAY_LOG_SLOW_MS cannot be \"x\": write a duration with its unit, such as 30s, 1h30m or 14d",
            ]
        );
    }
}
