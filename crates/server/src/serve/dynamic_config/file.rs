//! Temporal's dynamic configuration file: its values with their constraints, and what becomes of each of them here.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use super::keys::{Scope, key_of, setting_of, takes_list};
use super::values::truth;
use super::yaml::{self, Content, Node};
use super::{DynamicConfig, Verdict, at_most, others};
use crate::Failure;
use crate::serve::settings_file::{self, Mistake};

/// Values and constraints of one file. Aliases could make millions of them from a few lines.
const ITEMS_MAX: usize = 50_000;
/// Characters of a key, constraint or value, for the same reason. No name of a namespace is longer.
const TEXT_MAX: usize = 1_000;
/// Items of a value that is a list.
const RULES_MAX: usize = 1_000;
/// A wrong value is an error only for keys that are obeyed since this level, whose release was the first to read the file.
const FILE_SINCE: u32 = 3;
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
    /// The other constraints.
    constraints: Vec<(String, String)>,
    /// None for a list, a map or nothing.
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
    pub fn read(path: &Path) -> Result<Self, Failure> {
        Self::of(path, &settings_file::read(path)?)
    }

    /// From what the file at `path` holds. The error is its first mistake.
    pub fn of(path: &Path, content: &[u8]) -> Result<Self, Failure> {
        Self::parse(content).map_err(|mistakes| {
            let said = mistakes
                .first()
                .map(|first| format!(", line {}: {}", first.line, first.what));
            format!("{}{}", path.display(), said.unwrap_or_default())
        })
    }

    /// The values, or all that is wrong.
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
            if let Err(wrong) = reader.key(key, list) {
                reader.mistakes.push(wrong);
            }
            if reader.items > ITEMS_MAX {
                return Err(vec![mistake(
                    key,
                    format!("the file has more than {ITEMS_MAX} values and constraints"),
                )]);
            }
        }
        reader.file.drop_replaced();
        if reader.mistakes.is_empty() {
            Ok(reader.file)
        } else {
            Err(reader.mistakes)
        }
    }

    /// Of the two names of a setting, the later one counts.
    fn drop_replaced(&mut self) {
        let mut lines = BTreeMap::new();
        for (value, verdict) in self
            .values
            .iter_mut()
            .rev()
            .filter(|(_, verdict)| !matches!(verdict, Verdict::NotObeyed(_)))
        {
            if let Some(later) = setting_of(&value.key)
                .and_then(|name| lines.insert((name, value.namespace.clone()), value.line))
            {
                *verdict =
                    Verdict::NotObeyed(format!("line {later} replaces it, under another name"));
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// The settings that follow from the file and from pairs KEY=JSON, which replace its values without constraints.
    pub fn config(&self, defaults: &[String], pairs: &[String]) -> Result<DynamicConfig, Failure> {
        let (mut for_all, mut own) = (defaults.to_vec(), BTreeMap::<&str, Vec<String>>::new());
        for (value, verdict) in &self.values {
            if let (Verdict::Obeyed | Verdict::Partly(_), Some(text)) = (verdict, &value.text) {
                let list = value
                    .namespace
                    .as_deref()
                    .map_or(&mut for_all, |name| own.entry(name).or_default());
                list.push(format!("{}={text}", value.key));
            }
        }
        for_all.extend_from_slice(pairs);
        let mut config = DynamicConfig::parse(&for_all)?;
        // The report tells those of the file.
        config.capped = DynamicConfig::parse(pairs)?.capped;
        for (name, own) in own {
            let own = DynamicConfig::parse(&[for_all.as_slice(), &own].concat())?;
            config
                .namespaces
                .insert(name.to_owned(), own.of_namespace());
            if own.limits != config.limits {
                config.namespace_limits.insert(name.to_owned(), own.limits);
            }
        }
        Ok(config)
    }

    /// What becomes of each value beside these pairs KEY=JSON.
    pub fn report(&self, pairs: &[String]) -> Report {
        let mut report = Report::default();
        for (value, verdict) in &self.values {
            let is_same = |pair: &String| {
                pair.split_once('=')
                    .is_some_and(|(key, _)| setting_of(key) == setting_of(&value.key))
            };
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

    /// One line for each section, since the log drops lines that come from the same place too often.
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

#[derive(Default)]
struct Reader {
    file: DynamicFile,
    mistakes: Vec<Mistake>,
    /// The line of each key, in lower case.
    keys: BTreeMap<String, usize>,
    items: usize,
}

impl Reader {
    fn key(&mut self, name: &Node, list: &Node) -> Result<(), Mistake> {
        let key =
            short_text(name).ok_or_else(|| mistake(name, format!("this is no key: {SHAPE}")))?;
        let shown = key.escape_debug();
        // Pasted from a page, and a key that looks right would have no meaning.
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
        let mut firsts = BTreeMap::new();
        for item in items {
            if self.items > ITEMS_MAX {
                break;
            }
            let value = self.value(key, item)?;
            let verdict = value.judge(&mut firsts).map_err(|what| Mistake {
                line: value.line,
                what,
            });
            match verdict {
                Ok(verdict) => self.file.values.push((value, verdict)),
                Err(wrong) => self.mistakes.push(wrong),
            }
        }
        Ok(())
    }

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
            let called = short_text(name).unwrap_or_default();
            if seen.contains(&called) {
                return Err(mistake(
                    name,
                    format!("an item of {shown} has {called} twice; begin each item with -"),
                ));
            }
            match (called, &*field.content) {
                ("value", Content::List(rules)) if takes_list(key) => {
                    self.items += rules.len();
                    value.text = list_as_json(rules);
                }
                ("value", _) => value.text = short_text(field).map(str::to_owned),
                ("constraints", Content::Null) => {}
                ("constraints", Content::Map(constraints)) => {
                    self.items += constraints.len();
                    constraints
                        .iter()
                        .try_for_each(|(name, wanted)| value.constrain(name, wanted))?;
                }
                ("constraints", _) => {
                    return Err(mistake(
                        name,
                        format!("the constraints of {shown} are no map: {SHAPE}"),
                    ));
                }
                // Temporal passes over it, and so a misplaced constraint makes the value count for everybody.
                _ if is_constraint(called) => {
                    let what = format!(
                        "{shown} takes value and constraints, not {}; check spelling and indentation",
                        called.escape_debug()
                    );
                    if key_of(key).is_some_and(|key| key.since <= FILE_SINCE) {
                        return Err(mistake(name, what));
                    }
                    value
                        .constraints
                        .push((called.into(), "(outside of constraints)".into()));
                }
                _ => continue,
            }
            seen.push(called);
        }
        Ok(value)
    }
}

impl Value {
    fn constrain(&mut self, name: &Node, wanted: &Node) -> Result<(), Mistake> {
        let (Some(called), Some(text)) = (short_text(name), short_text(wanted)) else {
            return Err(mistake(
                name,
                "a constraint takes one value, as in: namespace: billing".into(),
            ));
        };
        if !called.eq_ignore_ascii_case("namespace") {
            self.constraints.push((called.into(), text.into()));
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

    /// An error is a value that would be obeyed, and is wrong.
    fn judge(&self, firsts: &mut BTreeMap<Option<String>, usize>) -> Result<Verdict, Failure> {
        let Some(known) = key_of(&self.key) else {
            return Ok(others::judge(&self.key, self.text.as_deref()));
        };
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
        if let Some(first) = firsts.get(&self.namespace) {
            return Ok(Verdict::NotObeyed(format!(
                "line {first} has the same constraints, and the first value counts"
            )));
        }
        firsts.insert(self.namespace.clone(), self.line);
        match self
            .judge_text(known.name)
            .map_err(|wrong| printable(&wrong))
        {
            Err(wrong) if known.since > FILE_SINCE => Ok(Verdict::NotObeyed(wrong)),
            verdict => verdict,
        }
    }

    fn judge_text(&self, key: &str) -> Result<Verdict, Failure> {
        let text = self.text.as_ref().ok_or_else(|| {
            if takes_list(key) {
                format!("{key} needs a list of at most {RULES_MAX} plain items")
            } else {
                format!("{key} needs a single value")
            }
        })?;
        let mut config = DynamicConfig::parse(&[format!("{key}={text}")])?;
        config.invalid.pop().map_or(Ok(()), Err)?;
        if key == "frontend.namespaceRPS" && config.namespace_rps == 0 {
            return Ok(Verdict::Partly(
                "0 means no limit here, where Temporal refuses every call".into(),
            ));
        }
        Ok(config
            .capped
            .first()
            .map_or(Verdict::Obeyed, |(_, ceiling)| {
                Verdict::Partly(at_most(*ceiling))
            }))
    }

    /// As `line 3: frontend.namespaceRPS = 5 for namespace billing`.
    fn shown(&self) -> String {
        let mut shown = format!("line {}: {}", self.line, self.key);
        if let Some(text) = &self.text {
            let _ = write!(shown, " = {text}");
        }
        let namespace = self.namespace.iter().map(|name| ("namespace", name));
        let constraints = namespace.chain(
            self.constraints
                .iter()
                .map(|(name, wanted)| (name.as_str(), wanted)),
        );
        for (index, (name, wanted)) in constraints.enumerate() {
            let _ = write!(
                shown,
                "{} {name} {wanted}",
                if index == 0 { " for" } else { "," }
            );
        }
        printable(&shown)
    }
}

/// Whether a field beside `value` is a misplaced or misspelt constraint.
fn is_constraint(field: &str) -> bool {
    ["constraints", "namespace", "taskqueuename", "tasktype"]
        .iter()
        .any(|known| others::is_typo(field, known))
}

/// A list of texts or flat maps, as `--dynamic-config-value` takes it.
fn list_as_json(items: &[Node]) -> Option<String> {
    let field = |(name, value): &(Node, Node)| {
        let (name, text) = (short_text(name)?, short_text(value)?);
        let as_truth = truth(name, text)
            .ok()
            .filter(|_| name.eq_ignore_ascii_case("AllowInsecure"));
        let name = ["Pattern", "AllowInsecure"]
            .into_iter()
            .find(|known| known.eq_ignore_ascii_case(name))
            .unwrap_or(name);
        Some((
            name.to_owned(),
            as_truth.map_or_else(|| text.into(), serde_json::Value::from),
        ))
    };
    let item = |item: &Node| match &*item.content {
        Content::Map(fields) if fields.len() <= 2 => fields
            .iter()
            .map(field)
            .collect::<Option<serde_json::Map<_, _>>>()
            .map(serde_json::Value::from),
        _ => short_text(item).map(serde_json::Value::from),
    };
    let items: Vec<_> =
        (items.len() <= RULES_MAX).then(|| items.iter().map(item).collect::<Option<_>>())??;
    serde_json::to_string(&items).ok()
}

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

/// YAML's escapes let a text hold control characters.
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
