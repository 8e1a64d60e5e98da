//! Temporal's dynamic configuration file: its values with their constraints, and what becomes of each of them here.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use super::keys::{Scope, key_of, setting_of, takes_list};
use super::values::{boolean, bytes};
use super::yaml::{self, Content, Node};
use super::{DynamicConfig, DynamicConfigError, ValueError, Verdict, at_most, others};
use crate::serve::settings_file::{self, Mistake};

/// The most values and constraints in one file. Aliases could make millions of them from a few lines.
const ITEMS_MAX: usize = 50_000;
/// The most characters of a key, constraint or value, for the same reason. No name of a namespace is longer.
const TEXT_MAX: usize = 1_000;
/// The most items of a value that is a list.
const RULES_MAX: usize = 1_000;
/// The most fields of a value that is a map.
const FIELDS_MAX: usize = 10;
/// An invalid value is an error only if its key's `since` is at most this feature level, whose release was the first to
/// read the file. For other keys it is only reported.
const FILE_SINCE: u32 = 3;
/// The hint that ends the mistakes about the file's structure.
const SHAPE: &str = "each key takes a list, as in: frontend.namespaceRPS: [{value: 500, constraints: {namespace: billing}}]";

/// The values of a file, in its order.
#[derive(Debug, Default)]
pub struct DynamicFile {
    values: Vec<(Value, Verdict)>,
}

/// One item of a key's list.
#[derive(Debug)]
struct Value {
    line: usize,
    key: String,
    namespace: Option<String>,
    /// The constraints other than `namespace`, as names and values.
    constraints: Vec<(String, String)>,
    /// The value. `None` if it is missing, too long, or a list or map that the key does not take.
    text: Option<String>,
}

/// What becomes of the values of a file, a line for each.
#[derive(Debug, Default)]
pub struct Report {
    pub obeyed: Vec<String>,
    /// Also those that are obeyed in part; each with its reason.
    pub not_obeyed: Vec<String>,
    pub meaningless: Vec<String>,
}

impl DynamicFile {
    /// Reads and parses the file.
    pub fn read(path: &Path) -> Result<Self, DynamicConfigError> {
        Self::of(path, &settings_file::read(path)?)
    }

    /// Parses the content of the file at `path`. The error reports only the first mistake.
    pub fn of(path: &Path, content: &[u8]) -> Result<Self, DynamicConfigError> {
        Self::parse(content).map_err(|mistakes| DynamicConfigError::InvalidFile {
            path: path.to_owned(),
            mistakes,
        })
    }

    /// Parses the content of a file, or returns all of its mistakes.
    pub fn parse(content: &[u8]) -> Result<Self, Vec<Mistake>> {
        let text = settings_file::text(content).map_err(|mistake| vec![mistake])?;
        let Some(root) = yaml::parse(&text).map_err(|mistake| vec![mistake])? else {
            return Ok(Self::default());
        };
        let Content::Map(keys) = &*root.content else {
            return Err(vec![mistake(
                &root,
                format!("this is no dynamic configuration: {SHAPE}"),
            )]);
        };

        let mut reader = Reader::default();
        for (key, list) in keys {
            if let Err(invalid) = reader.key(key, list) {
                reader.mistakes.push(invalid);
            }
            if reader.items > ITEMS_MAX {
                return Err(vec![mistake(
                    key,
                    format!("the file has more than {ITEMS_MAX} values and constraints"),
                )]);
            }
        }

        // Some settings have two names. If the file uses both, the later line wins.
        reader.file.drop_replaced();
        if reader.mistakes.is_empty() {
            Ok(reader.file)
        } else {
            Err(reader.mistakes)
        }
    }

    /// Marks values as not obeyed if a later line sets the same setting to another value, under its other name.
    fn drop_replaced(&mut self) {
        // The line and the text of the last value for each setting and namespace.
        let mut last_values = BTreeMap::new();

        for (value, verdict) in self.values.iter_mut().rev() {
            if matches!(verdict, Verdict::NotObeyed(_)) {
                continue;
            }
            let Some(setting) = setting_of(&value.key) else {
                continue;
            };

            let (line, text) = last_values
                .entry((setting, value.namespace.clone()))
                .or_insert_with(|| (value.line, value.text.clone()));
            if *text != value.text {
                *verdict =
                    Verdict::NotObeyed(format!("line {line} replaces it, under another name"));
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Combines the file with pairs KEY=JSON. From the lowest precedence to the highest: `defaults`, the file's values
    /// without constraints, `pairs`, and the file's values for one namespace.
    pub fn config(
        &self,
        defaults: &[String],
        pairs: &[String],
    ) -> Result<DynamicConfig, ValueError> {
        let mut for_all = defaults.to_vec();
        let mut by_namespace = BTreeMap::<&str, Vec<String>>::new();
        for (value, verdict) in &self.values {
            if let (Verdict::Obeyed | Verdict::Partly(_), Some(text)) = (verdict, &value.text) {
                let list = match &value.namespace {
                    Some(name) => by_namespace.entry(name).or_default(),
                    None => &mut for_all,
                };
                list.push(format!("{}={text}", value.key));
            }
        }
        for_all.extend_from_slice(pairs);

        let mut config = DynamicConfig::parse(&for_all)?;
        // A capped value exceeds its key's ceiling, which applies instead. Only those of `pairs` are kept here, since
        // the file's are listed in its report.
        config.capped = DynamicConfig::parse(pairs)?.capped;

        for (name, overrides) in by_namespace {
            let of_namespace = DynamicConfig::parse(&[for_all.as_slice(), &overrides].concat())?;
            config
                .namespaces
                .insert(name.to_owned(), of_namespace.of_namespace());
            if of_namespace.limits != config.limits {
                config
                    .namespace_limits
                    .insert(name.to_owned(), of_namespace.limits);
            }
        }

        Ok(config)
    }

    /// Reports whether each value takes effect, given the pairs KEY=JSON that override the file.
    pub fn report(&self, pairs: &[String]) -> Report {
        let mut report = Report::default();
        for (value, verdict) in &self.values {
            let is_same = |pair: &String| {
                pair.split_once('=')
                    .is_some_and(|(key, _)| setting_of(key) == setting_of(&value.key))
            };
            // A pair overrides only a value for all namespaces, of a key that can be set here.
            let is_replaced = value.namespace.is_none()
                && key_of(&value.key).is_some()
                && pairs.iter().any(is_same);

            let shown = value.shown();
            match verdict {
                Verdict::Obeyed | Verdict::Partly(_) if is_replaced => {
                    report.not_obeyed.push(format!(
                        "{shown}: --dynamic-config-value or [dynamic] replaces it"
                    ));
                }
                Verdict::Obeyed => report.obeyed.push(shown),
                Verdict::Partly(why) => report.not_obeyed.push(format!("{shown}: {why}")),
                Verdict::NotObeyed(why) => report.not_obeyed.push(format!("{shown}: {why}")),
                // The key tunes a part of Temporal that does not exist here.
                Verdict::Meaningless => report.meaningless.push(shown),
            }
        }

        report
    }
}

impl Report {
    /// The sections that are not empty, each beginning with a new line.
    pub fn text(&self) -> String {
        let sections = [
            ("obeyed; a change needs no restart", &self.obeyed),
            ("not obeyed, or only in part", &self.not_obeyed),
            ("without a meaning here", &self.meaningless),
        ];
        let sections = sections.iter().filter(|(_, lines)| !lines.is_empty());
        sections
            .map(|(title, lines)| format!("\n{title}:\n  {}", lines.join("\n  ")))
            .collect::<Vec<_>>()
            .concat()
    }

    /// Logs one line for each section, since the log drops lines that come from the same place too often.
    pub fn log(&self, path: &Path) {
        let name = path.display();
        if !self.obeyed.is_empty() {
            tracing::info!(
                component = "settings",
                "{name}: obeyed: {}",
                self.obeyed.join("; ")
            );
        }
        if !self.not_obeyed.is_empty() {
            tracing::warn!(
                component = "settings",
                "{name}: not obeyed, or only in part: {}",
                self.not_obeyed.join("; ")
            );
        }
        if !self.meaningless.is_empty() {
            tracing::info!(
                component = "settings",
                "{name}: without a meaning here: {}",
                self.meaningless.join("; ")
            );
        }
    }
}

/// Collects the values and the mistakes of a file, key by key.
#[derive(Default)]
struct Reader {
    file: DynamicFile,
    mistakes: Vec<Mistake>,
    /// The line of each key, in lower case.
    keys: BTreeMap<String, usize>,
    /// How many values and constraints were read, which `ITEMS_MAX` bounds.
    items: usize,
}

impl Reader {
    /// Reads the list of one key. Invalid values are added to `mistakes`; a malformed list ends with an error.
    fn key(&mut self, name: &Node, list: &Node) -> Result<(), Mistake> {
        let key =
            short_text(name).ok_or_else(|| mistake(name, format!("this is no key: {SHAPE}")))?;
        let shown = key.escape_debug();

        // An invisible character from a web page would make a key that looks right have no effect.
        if let Some(c) = key.chars().find(|c| !c.is_ascii_graphic()) {
            return Err(mistake(
                name,
                format!(
                    "the key {shown} has the character U+{:04X}; delete it",
                    u32::from(c)
                ),
            ));
        }

        if let Some(first) = self.keys.insert(key.to_ascii_lowercase(), name.line) {
            return Err(mistake(
                name,
                format!("{shown} is in line {first} already; put all its values into one list"),
            ));
        }

        let items = match &*list.content {
            Content::List(items) => items.as_slice(),
            Content::Null => &[],
            _ => {
                return Err(mistake(
                    name,
                    format!("{shown} has no list of values: {SHAPE}"),
                ));
            }
        };

        // The line of the value that counts for all namespaces, or for one.
        let mut first_lines = BTreeMap::new();
        for item in items {
            if self.items > ITEMS_MAX {
                break;
            }

            let value = self.value(key, item)?;
            match value.judge(&mut first_lines) {
                Ok(verdict) => self.file.values.push((value, verdict)),
                Err(invalid) => self.mistakes.push(invalid),
            }
        }
        Ok(())
    }

    /// Reads one item of a key's list: a map with `value`, and perhaps `constraints`.
    fn value(&mut self, key: &str, item: &Node) -> Result<Value, Mistake> {
        let shown = key.escape_debug();
        let Content::Map(fields) = &*item.content else {
            return Err(mistake(
                item,
                format!("an item of {shown} has no value: {SHAPE}"),
            ));
        };
        self.items += fields.len().max(1);

        let mut value = Value {
            line: item.line,
            key: key.into(),
            namespace: None,
            constraints: Vec::new(),
            text: None,
        };

        let mut seen = Vec::new();
        for (name, field) in fields {
            let field_name = short_text(name).unwrap_or_default();
            if seen.contains(&field_name) {
                return Err(mistake(
                    name,
                    format!("an item of {shown} has {field_name} twice; begin each item with -"),
                ));
            }

            match (field_name, &*field.content) {
                ("value", Content::List(rules)) if takes_list(key) => {
                    self.items += rules.len();
                    value.text = list_as_json(rules);
                }
                ("value", Content::Map(entries)) if others::takes_map(key) => {
                    self.items += entries.len();
                    value.text = map_as_json(entries);
                }
                ("value", _) => value.text = short_text(field).map(str::to_owned),
                ("constraints", Content::Null) => {}
                ("constraints", Content::Map(constraints)) => {
                    self.items += constraints.len();
                    for (name, required) in constraints {
                        value.constrain(name, required)?;
                    }
                }
                ("constraints", _) => {
                    return Err(mistake(
                        name,
                        format!("the constraints of {shown} are no map: {SHAPE}"),
                    ));
                }
                // Temporal ignores unknown fields, so a misplaced constraint would make the value count for all namespaces.
                _ if is_constraint(field_name) => {
                    let what = format!(
                        "{shown} takes value and constraints, not {}; check spelling and indentation",
                        field_name.escape_debug()
                    );
                    // An earlier release ignored the newer keys, and its files must stay valid. For those keys the
                    // field becomes an unknown constraint, so the value is reported and not obeyed.
                    if key_of(key).is_some_and(|key| key.since <= FILE_SINCE) {
                        return Err(mistake(name, what));
                    }
                    value
                        .constraints
                        .push((field_name.into(), "(outside of constraints)".into()));
                }
                _ => continue,
            }
            seen.push(field_name);
        }
        Ok(value)
    }
}

impl Value {
    /// Adds a constraint. An empty namespace is the same as none.
    fn constrain(&mut self, name: &Node, required: &Node) -> Result<(), Mistake> {
        let (Some(constraint), Some(text)) = (short_text(name), short_text(required)) else {
            return Err(mistake(
                name,
                "a constraint takes one value, as in: namespace: billing".into(),
            ));
        };

        if !constraint.eq_ignore_ascii_case("namespace") {
            self.constraints.push((constraint.into(), text.into()));
        } else if self.namespace.is_some() {
            return Err(mistake(
                name,
                "duplicate `namespace` constraint; add one entry for each namespace".into(),
            ));
        } else if let Some(quote) = text.chars().next().filter(|c| "“”„«‘’‚".contains(*c))
        {
            return Err(mistake(
                name,
                format!("{quote} is a quote of a word processor; write \" instead"),
            ));
        } else if !text.is_empty() {
            self.namespace = Some(text.into());
        }
        Ok(())
    }

    /// Decides whether the value takes effect. If it would, but is invalid, that is a mistake for the older keys.
    ///
    /// `first_lines` has the line of the key's first value for each namespace so far, and is updated.
    fn judge(&self, first_lines: &mut BTreeMap<Option<String>, usize>) -> Result<Verdict, Mistake> {
        // `key_of` knows the keys that can be set here.
        let Some(known) = key_of(&self.key) else {
            return Ok(others::judge(&self.key, self.text.as_deref()));
        };

        // `constraints` has all but the namespace, and none of them is supported.
        match (self.constraints.first(), &self.namespace, known.scope) {
            (Some((name, _)), ..) => {
                return Ok(Verdict::NotObeyed(format!(
                    "this key takes no constraint {}",
                    name.escape_debug()
                )));
            }
            (None, Some(_), Scope::Server) => {
                return Ok(Verdict::NotObeyed(
                    "this key has one value for all namespaces here".into(),
                ));
            }
            (None, ..) => {}
        }

        if let Some(first) = first_lines.get(&self.namespace) {
            return Ok(Verdict::NotObeyed(format!(
                "line {first} has the same constraints, and the first value counts"
            )));
        }
        first_lines.insert(self.namespace.clone(), self.line);

        self.judge_text(known.name).or_else(|error| {
            let what = printable(&error.to_string());
            // An earlier release ignored the newer keys, and its files must stay valid.
            if known.since > FILE_SINCE {
                Ok(Verdict::NotObeyed(what))
            } else {
                Err(Mistake {
                    line: self.line,
                    what,
                })
            }
        })
    }

    /// Validates this item of the file as a value of `key`, by parsing it as `--dynamic-config-value` would. Returns
    /// whether it is obeyed fully or in part.
    fn judge_text(&self, key: &'static str) -> Result<Verdict, ValueError> {
        // There is no text if the value is missing, too long, or a list or map that the key does not take.
        let text = self.text.as_ref().ok_or_else(|| {
            if takes_list(key) {
                ValueError::NeedsList {
                    key,
                    items_max: RULES_MAX,
                }
            } else {
                ValueError::NeedsScalar { key }
            }
        })?;

        // For newer keys `parse` puts the error into `invalid` instead of failing.
        let mut config = DynamicConfig::parse(&[format!("{key}={text}")])?;
        if let Some(error) = config.invalid.pop() {
            return Err(error);
        }

        let is_zero_or_less = bytes(key, text).is_ok_and(|number| number <= 0);
        if let Some(meaning) = meaning_of_zero(key).filter(|_| is_zero_or_less) {
            return Ok(Verdict::Partly(meaning.into()));
        }

        // `capped` has an entry if the value exceeds the key's ceiling, which then applies instead.
        Ok(config
            .capped
            .first()
            .map_or(Verdict::Obeyed, |(_, ceiling)| {
                Verdict::Partly(at_most(*ceiling))
            }))
    }

    /// Formats the value for a report, as `line 3: frontend.namespaceRPS = 5 for namespace billing`.
    fn shown(&self) -> String {
        let mut shown = format!("line {}: {}", self.line, self.key);
        if let Some(text) = &self.text {
            let _ = write!(shown, " = {text}");
        }

        let namespace = self.namespace.iter().map(|name| ("namespace", name));
        let constraints = namespace.chain(
            self.constraints
                .iter()
                .map(|(name, required)| (name.as_str(), required)),
        );
        for (index, (name, required)) in constraints.enumerate() {
            let _ = write!(
                shown,
                "{} {name} {required}",
                if index == 0 { " for" } else { "," }
            );
        }

        printable(&shown)
    }
}

/// What 0 means for a key, if Temporal takes it literally and Mainstay does not.
fn meaning_of_zero(key: &str) -> Option<&'static str> {
    match key {
        "frontend.namespaceRPS" | "frontend.globalNamespaceWorkerDeploymentReadRPS" => {
            Some("0 means no limit here, where Temporal refuses every call")
        }
        "limit.historyCount.suggestContinueAsNew"
        | "limit.historySize.suggestContinueAsNew"
        | "limit.historySize.error"
        | "system.transactionSizeLimit" => Some("0 or less means the default here"),
        _ => None,
    }
}

/// Whether a field beside `value` is a misplaced or misspelt constraint.
fn is_constraint(field: &str) -> bool {
    ["constraints", "namespace", "taskqueuename", "tasktype"]
        .iter()
        .any(|known| others::is_typo(field, known))
}

/// Converts a list of scalars or of address rules to the JSON that `--dynamic-config-value` takes. `None` if the list is
/// too long, or has other items.
fn list_as_json(items: &[Node]) -> Option<String> {
    if items.len() > RULES_MAX {
        return None;
    }

    let item_as_json = |item: &Node| match &*item.content {
        Content::Map(fields) if fields.len() <= 2 => fields
            .iter()
            .map(|(name, value)| rule_field_as_json(name, value))
            .collect::<Option<serde_json::Map<_, _>>>()
            .map(serde_json::Value::from),
        _ => short_text(item).map(serde_json::Value::from),
    };
    let items: Vec<_> = items.iter().map(item_as_json).collect::<Option<_>>()?;
    serde_json::to_string(&items).ok()
}

/// Converts a map of scalars to JSON. `None` if it is too long, or has other values.
fn map_as_json(entries: &[(Node, Node)]) -> Option<String> {
    if entries.len() > FIELDS_MAX {
        return None;
    }

    let mut fields = serde_json::Map::new();
    for (name, value) in entries {
        let text = short_text(value)?;
        let value = text
            .parse()
            .map_or_else(|_| text.into(), serde_json::Value::Number);
        fields.insert(short_text(name)?.to_owned(), value);
    }
    serde_json::to_string(&fields).ok()
}

/// Converts a field of an address rule. Known names get their proper case, and `AllowInsecure` becomes a boolean.
fn rule_field_as_json(name: &Node, value: &Node) -> Option<(String, serde_json::Value)> {
    let name = short_text(name)?;
    let text = short_text(value)?;

    let name = ["Pattern", "AllowInsecure"]
        .into_iter()
        .find(|known| known.eq_ignore_ascii_case(name))
        .unwrap_or(name);
    let value = match boolean(name, text) {
        Ok(is_allowed) if name == "AllowInsecure" => is_allowed.into(),
        _ => text.into(),
    };
    Some((name.to_owned(), value))
}

/// The text of a scalar with at most `TEXT_MAX` characters. The check of its bytes spares counting a huge one.
fn short_text(node: &Node) -> Option<&str> {
    node.text()
        .filter(|text| text.len() <= 4 * TEXT_MAX && text.chars().count() <= TEXT_MAX)
}

fn mistake(node: &Node, what: String) -> Mistake {
    Mistake {
        line: node.line,
        what,
    }
}

/// Escapes control characters, which YAML's own escapes let a text hold.
fn printable(text: &str) -> String {
    text.chars()
        .map(|c| {
            if c.is_control() {
                c.escape_default().to_string()
            } else {
                c.to_string()
            }
        })
        .collect()
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod verdict_tests;
