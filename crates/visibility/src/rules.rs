//! The rules by which a namespace's filters match. Temporal's stores disagree about Text and KeywordList, and an
//! application counts on the answers of the store that it was written for.

use std::collections::BTreeMap;

use crate::condition::Condition;
use crate::convert::Refusal;
use crate::literal::Literal;
use crate::postgres_text::TextQuery;

/// Which of Temporal's stores a namespace's filters answer like.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FilterRules {
    /// A Text is runs of letters and digits, in any case. A missing Text or KeywordList differs from every value.
    #[default]
    Elasticsearch,
    /// A Text is words between spaces, with their case and punctuation. A missing Text or KeywordList is SQL's null.
    Postgres,
}

impl FilterRules {
    /// The key in a namespace's data that chooses the rules.
    pub const KEY: &str = "mainstay.filterRules";

    /// Parses a value of [`Self::KEY`]. An empty one means the default, since a key of a namespace cannot be removed.
    #[must_use]
    pub fn parse(value: &str) -> Option<Self> {
        match value.trim() {
            "" | "elasticsearch" => Some(Self::Elasticsearch),
            "postgres" => Some(Self::Postgres),
            _ => None,
        }
    }

    /// The rules that a namespace's data chooses. Earlier releases took any value for the key, so an unknown one means
    /// the default.
    #[must_use]
    pub fn of_namespace(data: &BTreeMap<String, String>) -> Self {
        data.get(Self::KEY)
            .and_then(|value| Self::parse(value))
            .unwrap_or_default()
    }

    /// The value of [`Self::KEY`] that chooses these rules.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Elasticsearch => "elasticsearch",
            Self::Postgres => "postgres",
        }
    }
}

/// Whether the rules matter to a condition: it compares a Text or a KeywordList.
pub(crate) fn matter_to(condition: &Condition) -> bool {
    match condition {
        Condition::Not(inner) => matter_to(inner),
        Condition::And(parts) | Condition::Or(parts) => parts.iter().any(matter_to),
        Condition::Holds { .. } | Condition::Mentions { .. } | Condition::MatchesText { .. } => {
            true
        }
        _ => false,
    }
}

/// Rewrites a condition, which the converter makes by Elasticsearch's rules, to follow those of Postgres.
pub(crate) fn for_postgres(condition: Condition) -> Result<Condition, Refusal> {
    let each = |parts: Vec<Condition>| -> Result<Vec<Condition>, Refusal> {
        parts.into_iter().map(for_postgres).collect()
    };

    Ok(match condition {
        Condition::Not(inner) => Condition::Not(Box::new(for_postgres(*inner)?)),
        Condition::And(parts) => Condition::And(each(parts)?),
        Condition::Or(parts) => Condition::Or(each(parts)?),
        Condition::Holds {
            attribute,
            negated,
            any,
            ..
        } => Condition::Holds {
            attribute,
            negated,
            any,
            if_missing: None,
        },
        Condition::Mentions {
            attribute,
            negated,
            written,
            ..
        } => {
            let query = TextQuery::parse(&written).map_err(|error| {
                Refusal::Query(format!(
                    "invalid expression: invalid value for Text search attribute {} where {} is postgres: {} ({error})",
                    attribute.alias,
                    FilterRules::KEY,
                    Literal::Text(written).show(),
                ))
            })?;
            Condition::MatchesText {
                attribute,
                negated,
                query,
            }
        }
        other => other,
    })
}
