//! Visibility: the language in which people filter and count workflow executions, and its meaning for one row.
//!
//! It knows Temporal's filter language with its error texts, names and types of attributes, and the order of rows. It does
//! not know where rows are or how many there are: the caller keeps the index of [`index`], asks for a [`plan`] of a filter, and
//! brings the rows that it leads to.
//!
//! Where Temporal's smallest store answers by an accident of how it keeps values (a custom time never equals itself, a
//! double quote is never found), this crate answers as the other stores do.

mod ast;
mod attributes;
mod condition;
mod convert;
mod fixed_columns;
mod grammar;
pub mod index;
mod keywords;
mod letters;
mod lexer;
mod literal;
mod order;
pub mod ordered_scan;
pub mod plan;
mod postgres_text;
mod row;
mod rules;
mod schedules;
mod workers;
pub mod workflow_rules;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::enums::v1::{IndexedValueType, WorkflowExecutionStatus};

use attributes::Attribute;
use condition::Condition;
use convert::{Converter, Refusal, refuse_clause, refuse_group};

pub use fixed_columns::Openness;
pub use lexer::{Kind as TokenKind, Token, tokens};
pub use literal::duration as parse_duration;
pub use literal::time as parse_time;
pub use order::{Best, Order, as_of};
pub use ordered_scan::OrderedScan;
pub use plan::{Access, Plan};
pub use row::shown;
pub use rules::FilterRules;
pub use workers::WorkerQuery;

/// A parsed filter, ready to test rows.
#[derive(Clone, Debug)]
pub struct Query {
    condition: Option<Condition>,
    group_by: Option<Attribute>,
    order: Option<Order>,
    /// Whether the system's own rows are hidden. They are, unless the filter names `TemporalNamespaceDivision` or is for no workflows.
    hides_system: bool,
}

impl Query {
    /// Parses a filter that may have GROUP BY, as a count may. `custom` has the namespace's custom search attributes and their types.
    ///
    /// # Errors
    /// Temporal's text for INVALID_ARGUMENT.
    pub fn parse<T: Copy + Into<i32>>(
        filter: &str,
        custom: &BTreeMap<String, T>,
    ) -> Result<Self, String> {
        Self::read(filter, Converter::new(&kinds(custom)), false).map_err(error_message)
    }

    /// Parses a filter that may have ORDER BY, as a list or a scan may.
    ///
    /// # Errors
    /// Temporal's text for INVALID_ARGUMENT.
    pub fn parse_list<T: Copy + Into<i32>>(
        filter: &str,
        custom: &BTreeMap<String, T>,
    ) -> Result<Self, String> {
        Self::read(filter, Converter::new(&kinds(custom)), true)
            .and_then(Self::ungrouped)
            .map_err(error_message)
    }

    /// Parses a filter that only selects rows: it has neither ORDER BY nor GROUP BY.
    ///
    /// # Errors
    /// Temporal's text for INVALID_ARGUMENT.
    pub fn parse_filter<T: Copy + Into<i32>>(
        filter: &str,
        custom: &BTreeMap<String, T>,
    ) -> Result<Self, String> {
        Self::read(filter, Converter::new(&kinds(custom)), false)
            .and_then(Self::ungrouped)
            .map_err(error_message)
    }

    /// Parses the filter of a batch job that is already running. An older release may have accepted it without checking the types of
    /// its values, so they are not checked here, and the filter keeps its meaning.
    ///
    /// # Errors
    /// Temporal's text for INVALID_ARGUMENT.
    pub fn parse_begun<T: Copy + Into<i32>>(
        filter: &str,
        custom: &BTreeMap<String, T>,
    ) -> Result<Self, String> {
        Self::read(filter, Converter::lenient(&kinds(custom)), false)
            .and_then(Self::ungrouped)
            .map_err(error_message)
    }

    /// Parses a filter for schedules, which may name custom attributes, `ScheduleId` and what the server sets on schedules.
    ///
    /// # Errors
    /// Temporal's text for INVALID_ARGUMENT.
    pub fn parse_schedules<T: Copy + Into<i32>>(
        filter: &str,
        custom: &BTreeMap<String, T>,
    ) -> Result<Self, String> {
        let malformed =
            |error| error_message(Refusal::Query(format!("malformed SQL query: {error}")));
        if let Some(filter) = grammar::parse(filter).map_err(malformed)?.filter {
            schedules::check(&filter, &kinds(custom))?;
        }

        Ok(Self {
            hides_system: false,
            ..Self::parse_filter(filter, custom)?
        })
    }

    /// Parses a filter for standalone Nexus operations. It may have GROUP BY if `is_count` is set.
    ///
    /// # Errors
    /// Temporal's text for INVALID_ARGUMENT.
    pub fn parse_operations<T: Copy + Into<i32>>(
        filter: &str,
        custom: &BTreeMap<String, T>,
        is_count: bool,
    ) -> Result<Self, String> {
        let custom = kinds(custom);
        let converter = Converter::of_standalone(&custom, attributes::resolve_for_operations);
        let query = Self::read(filter, converter, false).map_err(error_message)?;

        if is_count {
            Ok(query)
        } else {
            query.ungrouped().map_err(error_message)
        }
    }

    /// Parses a filter for standalone activities. It may group by status if `is_count` is set.
    ///
    /// # Errors
    /// Temporal's text for INVALID_ARGUMENT.
    pub fn parse_activities<T: Copy + Into<i32>>(
        filter: &str,
        custom: &BTreeMap<String, T>,
        is_count: bool,
    ) -> Result<Self, String> {
        let custom = kinds(custom);
        let converter = Converter::of_standalone(&custom, attributes::resolve_for_activities);
        let query = Self::read(filter, converter, false).map_err(error_message)?;

        if !is_count {
            return query.ungrouped().map_err(error_message);
        }
        match query.group_by() {
            Some(name) if name != "ExecutionStatus" => Err(error_message(refuse_group(&format!(
                "is not supported for search attribute {name}"
            )))),
            _ => Ok(query),
        }
    }

    /// Checks the syntax of a batch job's filter and the number of its operators. Its attribute names are not resolved.
    ///
    /// # Errors
    /// What is wrong and where.
    pub fn check_syntax_of_batch(filter: &str) -> Result<(), String> {
        grammar::check_operators(filter)?;
        grammar::parse_of_batch(filter).map(drop)
    }

    /// Makes the filter follow a namespace's rules. Without this call it follows the default ones.
    ///
    /// # Errors
    /// The text for INVALID_ARGUMENT, if these rules cannot parse a string that is compared with a Text.
    pub fn with_rules(mut self, rules: FilterRules) -> Result<Self, String> {
        if let Some(condition) = self.condition {
            self.condition = Some(rules::apply(rules, condition).map_err(error_message)?);
        }
        Ok(self)
    }

    /// Whether a namespace's rules can change what the filter finds.
    pub fn depends_on_rules(&self) -> bool {
        self.condition.as_ref().is_some_and(rules::matter_to)
    }

    /// Whether rows of the system can match, as they do if the filter names their division.
    pub fn shows_system(&self) -> bool {
        !self.hides_system
    }

    /// Parses a filter and converts its clauses. The order of the checks decides which error a filter with several mistakes gets.
    fn read(filter: &str, mut converter: Converter<'_>, may_order: bool) -> Result<Self, Refusal> {
        let malformed = |error| Refusal::Query(format!("malformed SQL query: {error}"));

        // The lenient converter, which checks no types, is for the filter of a batch job that has already begun.
        // An earlier release may have accepted it, so it is exempt from the limit on operators too.
        if converter.checks_types {
            grammar::check_operators(filter).map_err(Refusal::Query)?;
        }

        let statement = grammar::parse(filter).map_err(malformed)?;
        if !statement.order_by.is_empty() && !may_order {
            return Err(refuse_clause("ORDER BY"));
        }
        if statement.has_limit {
            return Err(refuse_clause("LIMIT"));
        }

        let condition = statement
            .filter
            .map(|filter| converter.condition(&filter))
            .transpose()?;

        if statement.group_by.len() > 1 {
            return Err(refuse_group("supports only a single field"));
        }
        let group_by = statement
            .group_by
            .first()
            .map(|group| converter.attribute(group))
            .transpose()?;
        if let Some(group) = &group_by
            && group.kind != IndexedValueType::Keyword
        {
            return Err(refuse_group(&format!(
                "is not supported for search attribute {}",
                group.alias
            )));
        }

        // The system's rows are hidden unless the query names `TemporalNamespaceDivision`. This is read before ORDER BY
        // is converted, so that naming it there does not count.
        let hides_system = !converter.names_division;
        let order = converter.order(&statement.order_by)?;
        Ok(Self {
            condition,
            group_by,
            order,
            hides_system,
        })
    }

    /// Refuses the query if it has GROUP BY.
    fn ungrouped(self) -> Result<Self, Refusal> {
        if self.group_by.is_some() {
            Err(refuse_clause("GROUP BY"))
        } else {
            Ok(self)
        }
    }

    /// Whether the filter lets a row through. Rows of the system are hidden unless the filter names their division.
    pub fn matches(&self, row: &VisibilityRecord) -> bool {
        if self.hides_system && has_division(row) {
            return false;
        }

        self.condition
            .as_ref()
            .is_none_or(|condition| condition.test(row) == Some(true))
    }

    /// The order that the filter asks for by ORDER BY; none for the usual one.
    pub fn order(&self) -> Option<&Order> {
        self.order.as_ref()
    }

    /// The scan of an index that has the order of ORDER BY, if there is such an index. The plan may still choose to sort rows instead.
    pub fn ordered_scan(&self) -> Option<OrderedScan> {
        self.order
            .as_ref()
            .and_then(|order| OrderedScan::of(order, self.condition.as_ref()))
    }

    /// The attribute to group a count by.
    pub fn group_by(&self) -> Option<&str> {
        self.group_by.as_ref().map(|group| group.alias.as_str())
    }

    /// The group of rows with a status, as in [`Query::group_values`].
    pub fn status_group(status: i32) -> Payload {
        keyword(&literal::status_name(
            WorkflowExecutionStatus::try_from(status).unwrap_or_default(),
        ))
    }

    /// The first sort key of a row's group in the answer: statuses come in the order of their numbers. Groups of equal rank are sorted by value.
    pub fn group_rank(&self, row: &VisibilityRecord) -> i32 {
        if self.groups_by_status() {
            row.status
        } else {
            0
        }
    }

    /// The same as [`Query::group_rank`], for a group of which only the value is known. An unknown status comes last.
    pub fn rank_of_group(&self, value: &Payload) -> i32 {
        if !self.groups_by_status() {
            return 0;
        }

        (0..i32::MAX)
            .take_while(|status| WorkflowExecutionStatus::try_from(*status).is_ok())
            .find(|status| Self::status_group(*status).data == value.data)
            .unwrap_or(i32::MAX)
    }

    fn groups_by_status(&self) -> bool {
        self.group_by.as_ref().is_some_and(Attribute::is_status)
    }

    /// The groups of a row, each as a search attribute's payload. A row with a list is in the group of each distinct item,
    /// and one without a value in that of the empty keyword.
    pub fn group_values(&self, row: &VisibilityRecord) -> Vec<Payload> {
        let Some(group) = &self.group_by else {
            return vec![keyword("")];
        };
        if group.is_status() {
            return vec![Self::status_group(row.status)];
        }

        let cell = row::read(row, group);
        let texts: BTreeSet<&str> = cell
            .items()
            .iter()
            .map(|item| item.text().unwrap_or_default())
            .collect();
        texts.into_iter().map(keyword).collect()
    }

    /// Chooses how the filter's rows are found. `count` returns how many rows an access yields, and may stop at the limit that it is given.
    pub fn plan(&self, count: &mut dyn FnMut(&Access, usize) -> usize) -> Plan {
        match (&self.condition, &self.order) {
            // The index does not hold rows of the system.
            _ if !self.hides_system => Plan::scan(self.status()),
            (condition, Some(order)) => Plan::ordered(condition.as_ref(), order, count),
            (Some(condition), None) => Plan::of(condition, count),
            (None, None) => Plan::scan(None),
        }
    }

    /// The counters to add up, if the filter asks for workflow types and statuses only. The shards keep such counters, so no row is read.
    pub fn tally(&self) -> Option<Tally> {
        let groups_by_other_attribute = self.group_by.is_some() && !self.groups_by_status();
        if self.shows_system() || groups_by_other_attribute {
            return None;
        }
        let Some(condition) = &self.condition else {
            return Some(Tally::default());
        };

        let tally = fixed_columns::only_type_and_status(condition)?;

        // Postings truncate long names, so they cannot tell such types apart.
        if !tally.types.iter().all(|name| index::is_whole(name)) {
            return None;
        }
        Some(tally)
    }

    /// Whether rows must be open or closed, if the filter says so.
    pub fn status(&self) -> Option<Openness> {
        self.condition.as_ref().and_then(fixed_columns::openness)
    }
}

/// A count by type and status.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// The types to count; all if there is none.
    pub types: BTreeSet<String>,
    /// The statuses to count; all if absent.
    pub statuses: Option<Vec<i32>>,
}

impl Tally {
    /// Whether rows of a status count.
    pub fn counts(&self, status: i32) -> bool {
        self.statuses
            .as_ref()
            .is_none_or(|statuses| statuses.contains(&status))
    }

    /// The postings whose rows are those of the types asked for, with the status of each.
    pub fn postings(&self) -> Vec<(i32, Vec<u8>)> {
        let statuses = self.statuses.clone().unwrap_or_else(plan::every_status);

        let mut postings = Vec::new();
        for name in &self.types {
            for &status in &statuses {
                postings.push((status, index::of_type(name, status)));
            }
        }
        postings
    }
}

/// The order of rows in answers: open runs first, then the latest close, the latest start, and the run id.
pub fn row_order(a: &VisibilityRecord, b: &VisibilityRecord) -> Ordering {
    let close = |row: &VisibilityRecord| {
        if row::is_closed(row) {
            row.close_ns
        } else {
            i64::MAX
        }
    };

    let by_time = close(b).cmp(&close(a)).then(b.start_ns.cmp(&a.start_ns));
    by_time.then_with(|| a.run_id.cmp(&b.run_id))
}

/// Whether a row has a value for `TemporalNamespaceDivision`, which makes it one of the system's rows.
fn has_division(row: &VisibilityRecord) -> bool {
    let fields = row
        .search_attributes
        .as_ref()
        .map(|all| &all.indexed_fields);
    fields
        .and_then(|fields| fields.get(attributes::DIVISION))
        .is_some_and(|value| value.data.as_ref() != b"null")
}

/// Encodes a text as the payload of a Keyword search attribute.
fn keyword(text: &str) -> Payload {
    let metadata = [("encoding", "json/plain"), ("type", "Keyword")];
    let data = serde_json::Value::String(text.to_string()).to_string();
    Payload {
        metadata: metadata
            .into_iter()
            .map(|(key, value)| (key.to_string(), value.into()))
            .collect(),
        data: data.into(),
        ..Payload::default()
    }
}

/// Converts the types of custom search attributes to the enum. An unknown number becomes `Unspecified`.
fn kinds<T: Copy + Into<i32>>(custom: &BTreeMap<String, T>) -> BTreeMap<String, IndexedValueType> {
    let kind = |value: T| IndexedValueType::try_from(value.into()).unwrap_or_default();
    custom
        .iter()
        .map(|(name, value)| (name.clone(), kind(*value)))
        .collect()
}

/// The error message that the client gets for a refusal.
fn error_message(refusal: Refusal) -> String {
    match refusal {
        Refusal::Query(text) => format!("invalid query: {text}"),
        Refusal::Plain(text) => text,
    }
}
