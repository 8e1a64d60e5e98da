//! The flags that declare namespaces, for both start commands. The node decides what becomes of a declaration.

use clap::Args;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_frontend::{Declaration, DeclarationError};

use crate::client::LOCAL_NAMESPACE;
use crate::durations;

const ATTRIBUTE_TYPES: [(&str, IndexedValueType); 7] = [
    ("text", IndexedValueType::Text),
    ("keyword", IndexedValueType::Keyword),
    ("int", IndexedValueType::Int),
    ("double", IndexedValueType::Double),
    ("bool", IndexedValueType::Bool),
    ("datetime", IndexedValueType::Datetime),
    ("keywordlist", IndexedValueType::KeywordList),
];

/// Flags of both start commands.
#[derive(Debug, Default, Args)]
pub struct DeclarationFlags {
    /// A namespace to create besides `default`, unless it exists. Repeatable.
    #[arg(long, short = 'n')]
    pub namespace: Vec<String>,
    /// The retention with which `default` and each --namespace are created, or with NAMESPACE: in front that one alone.
    /// An existing namespace keeps its own. Default: 1d. Repeatable.
    #[arg(long, value_name = "DURATION")]
    pub namespace_retention: Vec<String>,
    /// Data to add to `default`, each --namespace and namespaces that are registered later, or with NAMESPACE: in front
    /// to that one alone. An existing key keeps its value. Repeatable.
    #[arg(long, value_name = "KEY=VALUE")]
    pub namespace_data: Vec<String>,
    /// A search attribute to add to `default` and each --namespace, as Name=Type, or with NAMESPACE: in front to that one
    /// alone. Types: Text, Keyword, Int, Double, Bool, Datetime, KeywordList. Repeatable.
    #[arg(long, value_name = "NAME=TYPE")]
    pub search_attribute: Vec<String>,
}

/// Why the flags declare nothing that a server could start with.
#[derive(Debug, thiserror::Error)]
pub enum DeclarationsError {
    #[error(
        "--search-attribute {pair} is not Name=Type with one of Text, Keyword, Int, Double, Bool, Datetime, KeywordList"
    )]
    InvalidSearchAttribute { pair: String },
    #[error("--namespace-retention {text}: {reason}")]
    InvalidRetention { text: String, reason: String },
    /// The text is not quoted, since it may be a secret.
    #[error("--namespace-data must be KEY=VALUE or NAMESPACE:KEY=VALUE, and one has no =")]
    DataWithoutValue,
    #[error("--namespace-data {key}: {source}")]
    InvalidData {
        key: String,
        source: DeclarationError,
    },
    #[error("--{flag} is for the namespace {name}, which no --namespace declares")]
    Undeclared { flag: &'static str, name: String },
}

/// What the flags declare.
#[derive(Debug)]
pub struct Declarations {
    /// `default` first, and no name twice.
    pub namespaces: Vec<NamespaceRecord>,
    /// The data of namespaces that clients register.
    pub for_registered: NamespaceRecord,
    /// Mistakes that earlier releases have started with, and that therefore stop no start.
    pub warnings: Vec<String>,
}

/// The value of a flag, without the namespace in front of it.
struct Scoped<'a> {
    /// `None` if the value is for all namespaces.
    namespace: Option<String>,
    text: &'a str,
}

/// [`Declarations`] while the flags are read.
#[derive(Default)]
struct Builder {
    namespaces: Vec<Declaration>,
    for_registered: Declaration,
    warnings: Vec<String>,
}

impl DeclarationFlags {
    /// Validates the flags.
    pub fn declarations(&self) -> Result<Declarations, DeclarationsError> {
        let mut builder = Builder::default();
        builder.add_namespace(LOCAL_NAMESPACE);
        for name in &self.namespace {
            builder.add_namespace(name);
        }

        for retention in builder.scoped(&self.namespace_retention) {
            builder.add_retention(&retention)?;
        }
        for entry in builder.scoped(&self.namespace_data) {
            builder.add_data(&entry)?;
        }
        for attribute in builder.scoped(&self.search_attribute) {
            builder.add_attribute(&attribute)?;
        }

        let namespaces = builder.namespaces.into_iter();
        Ok(Declarations {
            namespaces: namespaces.map(Declaration::into_record).collect(),
            for_registered: builder.for_registered.into_record(),
            warnings: builder.warnings,
        })
    }
}

impl Builder {
    fn add_namespace(&mut self, name: &str) {
        if self.namespaces.iter().any(|known| known.name() == name) {
            return;
        }

        match Declaration::new(name) {
            Ok(declaration) => self.namespaces.push(declaration),
            Err(error) => self
                .warnings
                .push(format!("--namespace {name:?} is left out: {error}")),
        }
    }

    /// Splits off the declared namespace in front of each value. The values for all namespaces come first, so that those
    /// for one override them.
    fn scoped<'a>(&self, values: &'a [String]) -> Vec<Scoped<'a>> {
        let split = |value: &'a String| {
            // The name of a namespace may have a colon itself, so the longest name counts.
            let names = self.namespaces.iter().map(Declaration::name);
            let prefixes = names.filter_map(|name| {
                let text = value.strip_prefix(name)?.strip_prefix(':')?;
                Some((name, text))
            });

            match prefixes.max_by_key(|(name, _)| name.len()) {
                Some((name, text)) => Scoped {
                    namespace: Some(name.to_owned()),
                    text,
                },
                None => Scoped {
                    namespace: None,
                    text: value,
                },
            }
        };

        let mut scoped: Vec<Scoped<'a>> = values.iter().map(split).collect();
        scoped.sort_by_key(|value| value.namespace.is_some());
        scoped
    }

    /// The declarations that a value is for.
    fn targets(&mut self, value: &Scoped<'_>) -> Vec<&mut Declaration> {
        let is_target = |name: &str| value.namespace.as_ref().is_none_or(|only| only == name);
        let all = self.namespaces.iter_mut();
        all.filter(|declared| is_target(declared.name())).collect()
    }

    fn add_retention(&mut self, value: &Scoped<'_>) -> Result<(), DeclarationsError> {
        if let Some(name) = undeclared_prefix(value, value.text) {
            let flag = "namespace-retention";
            return Err(DeclarationsError::Undeclared { flag, name });
        }

        let invalid = |reason: String| DeclarationsError::InvalidRetention {
            text: value.text.to_owned(),
            reason,
        };
        let retention = durations::parse(value.text).map_err(invalid)?;
        for declaration in self.targets(value) {
            declaration
                .set_retention(retention)
                .map_err(|error| invalid(error.to_string()))?;
        }
        Ok(())
    }

    fn add_data(&mut self, entry: &Scoped<'_>) -> Result<(), DeclarationsError> {
        let (key, value) = entry
            .text
            .split_once('=')
            .ok_or(DeclarationsError::DataWithoutValue)?;
        if let Some(name) = undeclared_prefix(entry, key) {
            let flag = "namespace-data";
            return Err(DeclarationsError::Undeclared { flag, name });
        }

        let invalid = |source| DeclarationsError::InvalidData {
            key: key.to_owned(),
            source,
        };
        if entry.namespace.is_none() {
            self.for_registered.set_data(key, value).map_err(invalid)?;
        }
        for declaration in self.targets(entry) {
            declaration.set_data(key, value).map_err(invalid)?;
        }
        Ok(())
    }

    fn add_attribute(&mut self, attribute: &Scoped<'_>) -> Result<(), DeclarationsError> {
        let pair = attribute.text;
        let invalid = || DeclarationsError::InvalidSearchAttribute { pair: pair.into() };
        let (name, kind) = pair
            .split_once('=')
            .filter(|(name, _)| !name.is_empty())
            .ok_or_else(invalid)?;
        let kind = attribute_type(kind).ok_or_else(invalid)?;

        // Temporal's development server takes a colon as a part of the name, so this cannot be an error.
        if let Some(prefix) = undeclared_prefix(attribute, name) {
            self.warnings.push(format!(
                "--search-attribute {pair} adds an attribute named {name}, since no --namespace declares {prefix}"
            ));
        }

        let targets = self.targets(attribute).into_iter();
        let errors: Vec<DeclarationError> = targets
            .filter_map(|declaration| declaration.set_attribute(name, kind).err())
            .collect();
        if let Some(error) = errors.first() {
            self.warnings
                .push(format!("--search-attribute {pair} is left out: {error}"));
        }
        Ok(())
    }
}

/// What looks like a namespace in front of `name`, although the value is for no declared one.
fn undeclared_prefix(value: &Scoped<'_>, name: &str) -> Option<String> {
    let (prefix, _) = name.split_once(':')?;
    value.namespace.is_none().then(|| prefix.to_owned())
}

/// The type of search attributes with this name, in any case.
pub fn attribute_type(name: &str) -> Option<IndexedValueType> {
    let mut types = ATTRIBUTE_TYPES.into_iter();
    types.find_map(|(known, kind)| known.eq_ignore_ascii_case(name).then_some(kind))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::durations::DAY_NS;

    #[derive(Parser)]
    struct Start {
        #[command(flatten)]
        flags: DeclarationFlags,
    }

    fn declared(flags: &str) -> Result<Declarations, String> {
        let start = Start::parse_from(["start"].into_iter().chain(flags.split(' ')));
        start
            .flags
            .declarations()
            .map_err(|error| error.to_string())
    }

    #[test]
    fn default_comes_first_and_once() {
        let all = declared("-n a -n default -n a").expect("is valid");
        let names: Vec<&str> = all.namespaces.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(names, ["default", "a"]);
        assert_eq!(all.namespaces[0], mainstay_node::default_namespace());
    }

    #[test]
    fn types_of_search_attributes_are_case_insensitive() {
        assert_eq!(attribute_type("DATETIME"), Some(IndexedValueType::Datetime));
        assert_eq!(
            attribute_type("keywordList"),
            Some(IndexedValueType::KeywordList)
        );
        for wrong in ["A", "A=Word", "=Int"] {
            assert!(declared(&format!("--search-attribute {wrong}")).is_err());
        }
    }

    #[test]
    fn a_value_for_one_namespace_overrides_that_for_all() {
        let all = declared(
            "-n a -n a:b --namespace-retention a:b:30d --namespace-retention 7d \
             --namespace-data a:url=x:y --namespace-data url=http://z --search-attribute a:N=Int",
        )
        .expect("is valid");

        let summary = |one: &NamespaceRecord| {
            let days = one.retention_ns / DAY_NS;
            format!("{days} {} {}", one.data["url"], one.search_attributes.len())
        };
        let summaries: Vec<String> = all.namespaces.iter().map(summary).collect();
        assert_eq!(summaries, ["7 http://z 0", "7 x:y 1", "30 http://z 0"]);
        assert_eq!(summary(&all.for_registered), "0 http://z 0");
    }
}
