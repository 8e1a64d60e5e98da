//! Values from the file and from variables, under the names of flags. Each is judged by itself here, so that what is
//! wrong is told with its place; whether all fits together is judged later, as if it had been typed.

use std::collections::BTreeMap;
use std::path::Path;

use super::definitions::{DYNAMIC, DYNAMIC_TABLE, Definitions, Setting};
use super::file::{Entry, Value};
use super::mistakes::truth;
use super::variables;
use crate::processes::Variables;
use crate::serve::dynamic_config::{DynamicConfig, KEYS};

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    /// A line of the file.
    File(usize),
    /// Its name.
    Variable(String),
    Flag,
}

impl Origin {
    /// For people; `file` is the one that lines are of.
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
    /// What a later source replaces: the setting, or one value of the dynamic configuration.
    pub fn slot(&self) -> String {
        match self.values.as_slice() {
            [pair] if self.name == DYNAMIC => dynamic_slot(pair),
            _ => self.name.clone(),
        }
    }
}

/// Keys of the dynamic configuration are the same in any case.
pub fn dynamic_slot(pair: &str) -> String {
    format!(
        "{DYNAMIC_TABLE}.{}",
        pair.split_once('=')
            .map_or(pair, |(key, _)| key)
            .to_ascii_lowercase()
    )
}

/// Something to say about a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remark {
    pub origin: Origin,
    pub what: String,
}

impl Remark {
    /// As a sentence. A variable is named in it already, a line is not.
    pub fn sentence(&self, file: Option<&Path>) -> String {
        match self.origin {
            Origin::File(_) => format!("{}: {}", self.origin.place(file), self.what),
            _ => self.what.clone(),
        }
    }
}

/// What file and variables say.
#[derive(Debug, Default)]
pub struct Layers {
    /// By slot.
    pub given: BTreeMap<String, SettingValue>,
    /// Values that nobody can start with.
    pub wrong: Vec<Remark>,
    /// Names that mean nothing. A newer release may know them, so a start goes on.
    pub unknown: Vec<Remark>,
    /// The same where a security setting was probably meant, which then is not in effect.
    pub insecure: Vec<Remark>,
    /// Variables that resemble no setting: others may have their own, as `MAINSTAY_IMAGE`.
    pub foreign: Vec<Remark>,
}

/// The home directory for paths that begin with `~`. On a command line the shell puts it there.
type Home<'a> = Option<&'a str>;

impl Layers {
    /// Adds what the file says.
    pub fn add_file(&mut self, definitions: &Definitions, entries: Vec<Entry>, home: Home<'_>) {
        let mut lines: BTreeMap<String, usize> = BTreeMap::new();
        for Entry {
            path,
            line,
            value,
            below,
        } in entries
        {
            let origin = Origin::File(line);
            let (key, name) = (path.join("."), name_of(&path));
            let is_dynamic = path.len() > 1 && path[0] == DYNAMIC_TABLE;
            let Some(setting) = definitions.find(&name).filter(|_| !is_dynamic) else {
                match misplaced(definitions, &path, below.as_deref()) {
                    Some((_, what)) if is_dynamic && !matches!(value, Value::One(_)) => {
                        self.wrong.push(Remark { origin, what });
                    }
                    Some((meant, what)) => self.add_unknown(Some(meant), Remark { origin, what }),
                    None if is_dynamic => self.add_dynamic(&path[1..].join("."), &value, &origin),
                    None => {
                        let meant = definitions.nearest(&name);
                        let what = unknown(&key, meant.map(|setting| setting.key.as_str()));
                        self.add_unknown(meant, Remark { origin, what });
                    }
                }
                continue;
            };
            if let Some(first) = lines.insert(name, line) {
                let what = format!("{key} is in line {first} already, as {}", setting.key);
                self.wrong.push(Remark { origin, what });
                continue;
            }
            self.add(setting, &key, value, origin, home);
        }
    }

    /// Adds what variables say; `variables` has those whose names begin with `MAINSTAY_`.
    pub fn add_variables(
        &mut self,
        definitions: &Definitions,
        variables: &Variables,
        home: Home<'_>,
    ) {
        for (variable, value) in variables
            .iter()
            .filter(|(name, value)| variables::is_meant(name, value))
        {
            let (name, origin) = (
                variables::setting(variable),
                Origin::Variable(variable.clone()),
            );
            let Some(setting) = definitions.find(&name) else {
                let meant = definitions.nearest(&name);
                let nearest = meant.map(|setting| variables::variable(&setting.name));
                let remark = Remark {
                    origin,
                    what: unknown(variable, nearest.as_deref()),
                };
                if meant.is_some() {
                    self.add_unknown(meant, remark);
                } else {
                    self.foreign.push(remark);
                }
                continue;
            };
            let value = match value {
                Ok(text) if setting.is_list() => Value::Many(variables::parts(text)),
                Ok(text) => Value::One(text.clone()),
                Err(_) => {
                    self.wrong.push(Remark {
                        origin,
                        what: format!("{variable} is not UTF-8"),
                    });
                    continue;
                }
            };
            self.add(setting, variable, value, origin, home);
        }
    }

    fn add_unknown(&mut self, meant: Option<&Setting>, mut remark: Remark) {
        if meant.is_some_and(Setting::is_of_security) {
            remark.what += if remark.what.ends_with('?') {
                " "
            } else {
                ". "
            };
            remark.what += "That is a security setting, and this does not set it";
            self.insecure.push(remark);
        } else {
            self.unknown.push(remark);
        }
    }

    fn add(
        &mut self,
        setting: &Setting,
        called: &str,
        value: Value,
        origin: Origin,
        home: Home<'_>,
    ) {
        // This variable is older than the others. Logging reads it, and goes on if it is wrong.
        let is_old = matches!(&origin, Origin::Variable(name) if name == variables::LOG_FILTER);
        let values = match values(setting, value, home) {
            Ok(values) => values,
            Err(what) => {
                return self.wrong.push(Remark {
                    origin,
                    what: format!("{called} {what}"),
                });
            }
        };
        if setting.name == DYNAMIC {
            for pair in values {
                match pair.split_once('=') {
                    Some((key, value)) => self.add_dynamic(key, &Value::One(value.into()), &origin),
                    None => self.wrong.push(Remark {
                        origin: origin.clone(),
                        what: format!("{called} {pair} is not KEY=JSON"),
                    }),
                }
            }
            return;
        }
        let judged = values.iter().filter(|_| !setting.is_switch() && !is_old);
        let refused = judged
            .filter_map(|value| Some((value, setting.refusal(value)?)))
            .next();
        if let Some((value, why)) = refused {
            let shown = if setting.is_secret() {
                "that".into()
            } else {
                format!("{value:?}")
            };
            return self.wrong.push(Remark {
                origin,
                what: format!("{called} cannot be {shown}: {why}"),
            });
        }
        let given = SettingValue {
            name: setting.name.clone(),
            values,
            origin,
        };
        self.given.insert(given.slot(), given);
    }

    fn add_dynamic(&mut self, key: &str, value: &Value, origin: &Origin) {
        let remark = |what| Remark {
            origin: origin.clone(),
            what,
        };
        let Value::One(value) = value else {
            return self.wrong.push(remark(format!(
                "{DYNAMIC_TABLE}.{key} is one value, not a list"
            )));
        };
        let pair = format!("{key}={value}");
        match DynamicConfig::parse(std::slice::from_ref(&pair)) {
            Err(what) => self.wrong.push(remark(what)),
            Ok(config) if !config.ignored.is_empty() => {
                let alike = KEYS
                    .iter()
                    .map(|known| (strsim::jaro(known.name, key), known.name));
                let nearest = alike
                    .filter(|(likeness, _)| *likeness > 0.9)
                    .max_by(|(a, _), (b, _)| a.total_cmp(b));
                let nearest = nearest.map(|(_, known)| format!("{DYNAMIC_TABLE}.{known}"));
                self.unknown.push(remark(unknown(
                    &format!("{DYNAMIC_TABLE}.{key}"),
                    nearest.as_deref(),
                )));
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

/// The flag that the names of tables and of a key stand for.
fn name_of(path: &[String]) -> String {
    path.join("-").replace('_', "-")
}

/// A setting that was written into a table where it does not belong, as any line at the end of a file is, and the cure.
fn misplaced<'a>(
    definitions: &'a Definitions,
    path: &[String],
    below: Option<&str>,
) -> Option<(&'a Setting, String)> {
    let (first_table, (table, inside)) = (below?, path.split_first()?);
    let name = name_of(inside);
    // Temporal's keys all have a dot, so a single word in [dynamic] is a setting even with a typo.
    let near = || {
        definitions
            .nearest(&name)
            .filter(|_| table == DYNAMIC_TABLE && inside.len() == 1)
    };
    let meant = definitions.find(&name).or_else(near)?;
    let cure = match meant.key.split_once('.') {
        Some((table, key)) => format!("write it as {key} below [{table}]"),
        None if meant.name == name => format!("move it above {first_table}"),
        None => format!("write it as {} above {first_table}", meant.key),
    };
    Some((
        meant,
        format!(
            "{} is not a setting of the table [{table}]; {cure}",
            inside.join(".")
        ),
    ))
}

fn unknown(called: &str, nearest: Option<&str>) -> String {
    match nearest {
        Some(nearest) => format!("{called} is not a setting; did you mean {nearest}?"),
        None => format!("{called} is not a setting"),
    }
}

/// The value as texts for the flag.
fn values(setting: &Setting, value: Value, home: Home<'_>) -> Result<Vec<String>, String> {
    let values = match value {
        Value::One(text) if setting.is_switch() => {
            let truth =
                truth(&text).ok_or_else(|| format!("must be true or false, not {text:?}"))?;
            return Ok(vec![truth.to_string()]);
        }
        Value::One(text) => vec![text],
        Value::Many(all) if setting.is_list() => all,
        Value::Many(_) => return Err("is one value, not a list".into()),
        Value::Strange => return Err("is a value or a list of values, not a table".into()),
    };
    if !setting.is_path() {
        return Ok(values);
    }
    values.into_iter().map(|path| at_home(path, home)).collect()
}

fn at_home(path: String, home: Home<'_>) -> Result<String, String> {
    match (path.strip_prefix('~'), home) {
        (None, _) => Ok(path),
        (Some(rest), Some(home)) if rest.is_empty() || rest.starts_with('/') => {
            Ok(format!("{home}{rest}"))
        }
        (Some(_), _) => Err(format!(
            "is {path}, and only a shell knows whose home that is; write the whole path"
        )),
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
