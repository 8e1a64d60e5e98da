//! The rules by which a namespace's filters match. Temporal's stores disagree about Text, KeywordList and Datetime, and an
//! application counts on the answers of the store that it was written for.

use std::collections::BTreeMap;

use mainstay_base::features;

use crate::attributes::Place;
use crate::condition::{Comparison, Condition};
use crate::convert::Refusal;
use crate::literal::Literal;
use crate::postgres_text::TextQuery;

const MICROS_PER_SECOND: i64 = 1_000_000;

/// Which of Temporal's stores a namespace's filters answer like.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FilterRules {
    /// A Text is runs of letters and digits, in any case. A missing Text or KeywordList differs from every value.
    /// Times are compared exactly. Releases without a choice answered so, and programs count on it.
    #[default]
    Default,
    /// As the default, but a time without a fraction equals all times of its second.
    Elasticsearch,
    /// A Text is words between spaces, with their case and punctuation. A missing Text or KeywordList is SQL's null.
    Postgres,
}

impl FilterRules {
    /// The key in a namespace's data that chooses the rules.
    pub const KEY: &str = "mainstay.filterRules";

    /// Parses a value of [`Self::KEY`]. The default has values too, since a key of a namespace cannot be removed.
    #[must_use]
    pub fn parse(value: &str) -> Option<Self> {
        match value.trim() {
            "" | "default" => Some(Self::Default),
            "elasticsearch" => Some(Self::Elasticsearch),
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

    /// The rules that hold for a namespace at a feature level. Its data may have the key from a release that ignored it,
    /// and all nodes must find the same rows while such a release may still run.
    #[must_use]
    pub fn in_force(data: &BTreeMap<String, String>, level: u32) -> Self {
        if level < features::FILTER_RULES {
            return Self::Default;
        }
        Self::of_namespace(data)
    }

    /// The value of [`Self::KEY`] that chooses these rules.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Elasticsearch => "elasticsearch",
            Self::Postgres => "postgres",
        }
    }
}

/// Whether the rules matter to a condition: it compares a Text or a KeywordList, or names a whole second.
pub(crate) fn matter_to(condition: &Condition) -> bool {
    match condition {
        Condition::Not(inner) => matter_to(inner),
        Condition::And(parts) | Condition::Or(parts) => parts.iter().any(matter_to),
        Condition::Holds { .. } | Condition::Mentions { .. } | Condition::MatchesText { .. } => {
            true
        }
        other => as_whole_second(other).is_some(),
    }
}

/// Rewrites a condition of the converter to follow `rules`.
pub(crate) fn apply(rules: FilterRules, condition: Condition) -> Result<Condition, Refusal> {
    let each = |parts: Vec<Condition>| -> Result<Vec<Condition>, Refusal> {
        parts.into_iter().map(|part| apply(rules, part)).collect()
    };

    Ok(match condition {
        Condition::Not(inner) => Condition::Not(Box::new(apply(rules, *inner)?)),
        Condition::And(parts) => Condition::And(each(parts)?),
        Condition::Or(parts) => Condition::Or(each(parts)?),
        single => match rules {
            FilterRules::Default => single,
            FilterRules::Elasticsearch => as_whole_second(&single).unwrap_or(single),
            FilterRules::Postgres => for_postgres(single)?,
        },
    })
}

/// The range that `=` or `!=` stands for, if it compares a search attribute with a time that has no fraction of a second.
///
/// Elasticsearch looks such a time up from the first to the last nanosecond of its second, and iWF counts on that.
fn as_whole_second(condition: &Condition) -> Option<Condition> {
    let Condition::Compare {
        attribute,
        comparison: comparison @ (Comparison::Equal | Comparison::NotEqual),
        value: Literal::Time(micros),
    } = condition
    else {
        return None;
    };
    if !matches!(attribute.place, Place::Attribute(_)) || micros % MICROS_PER_SECOND != 0 {
        return None;
    }

    Some(Condition::Between {
        attribute: attribute.clone(),
        negated: *comparison == Comparison::NotEqual,
        from: Literal::Time(*micros),
        to: Literal::Time(micros.saturating_add(MICROS_PER_SECOND - 1)),
    })
}

/// Rewrites a single condition on a Text or a KeywordList, which the converter makes by the default rules.
fn for_postgres(condition: Condition) -> Result<Condition, Refusal> {
    Ok(match condition {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_choice_at_its_level_changes_the_rules() {
        let level = features::FILTER_RULES;
        let unchosen = FilterRules::in_force(&BTreeMap::new(), level);
        assert_eq!(unchosen, FilterRules::Default);

        for rules in [FilterRules::Elasticsearch, FilterRules::Postgres] {
            let data = BTreeMap::from([(FilterRules::KEY.to_owned(), rules.name().to_owned())]);
            assert_eq!(
                FilterRules::in_force(&data, level - 1),
                FilterRules::Default
            );
            assert_eq!(FilterRules::in_force(&data, level), rules);
        }
    }
}
