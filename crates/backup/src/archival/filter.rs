//! The filters that only Temporal's archives take, translated into those of other lists.
//!
//! | written | by Temporal's archiver for | becomes |
//! |---|---|---|
//! | `WorkflowTypeName` | S3 | `WorkflowType` |
//! | `ExecutionStatus = 'timed_out'`, in any case, or `= '7'` | files | `ExecutionStatus = 7` |
//! | `CloseTime = T AND SearchPrecision = 'Day'`, also with `StartTime` | S3 and Google Cloud | the range of that day |
//!
//! Other lists refuse each of these, so no filter that they accept changes its meaning.

use std::collections::BTreeMap;
use std::ops::Range;

use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_visibility::{Query, Token, TokenKind, parse_time, tokens};

const TYPE_NAME: &str = "WorkflowTypeName";
const PRECISION: &str = "SearchPrecision";
/// The values of `SearchPrecision`, with their lengths in seconds.
const PRECISIONS: [(&str, i64); 4] = [
    ("Day", 86_400),
    ("Hour", 3_600),
    ("Minute", 60),
    ("Second", 1),
];
/// What takes the place of a condition on `SearchPrecision`.
const ALWAYS_TRUE: &str = "RunId IS NOT NULL";
/// The names of statuses in Temporal's archiver for files, which ignores case.
const STATUSES: [(&str, Status); 8] = [
    ("completed", Status::Completed),
    ("failed", Status::Failed),
    ("canceled", Status::Canceled),
    ("terminated", Status::Terminated),
    ("continuedasnew", Status::ContinuedAsNew),
    ("continued_as_new", Status::ContinuedAsNew),
    ("timedout", Status::TimedOut),
    ("timed_out", Status::TimedOut),
];
const MICROS_PER_SECOND: i64 = 1_000_000;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Why a filter's `SearchPrecision` is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum PrecisionError {
    #[error("SearchPrecision must be compared by = with 'Day', 'Hour', 'Minute' or 'Second'")]
    Unknown,
    #[error("SearchPrecision must have one value")]
    Several,
    #[error("SearchPrecision requires a StartTime or CloseTime that is compared by =")]
    WithoutTime,
    #[error("a filter with SearchPrecision cannot have OR or NOT")]
    NotConjunction,
}

/// A part of a filter, in bytes, and the text that replaces it.
struct Edit {
    range: Range<usize>,
    text: String,
}

/// Parses a filter for archived runs. `custom` has the namespace's custom search attributes and their types.
///
/// # Errors
/// The text for `INVALID_ARGUMENT`.
pub fn parse_filter(filter: &str, custom: &BTreeMap<String, i32>) -> Result<Query, String> {
    // A syntax error names a position, which must be one in the caller's own text.
    if Query::check_syntax_of_batch(filter).is_err() {
        return Query::parse_filter(filter, custom);
    }

    let translated =
        translate(filter, custom).map_err(|error| format!("invalid query: {error}"))?;
    Query::parse_filter(&translated, custom)
}

/// Rewrites what only archives take, and leaves all other text as it is.
fn translate(filter: &str, custom: &BTreeMap<String, i32>) -> Result<String, PrecisionError> {
    let tokens: Vec<Token> = tokens(filter).collect();

    // A custom attribute of the same name takes precedence, also with the prefix that a filter may leave out.
    let is_custom =
        |name: &str| custom.contains_key(name) || custom.contains_key(&format!("Temporal{name}"));
    let mut edits = status_edits(&tokens);
    if !is_custom(TYPE_NAME) {
        for token in tokens.iter().filter(|token| is_name(token, TYPE_NAME)) {
            edits.push(Edit {
                range: token.start..token.end,
                text: "WorkflowType".into(),
            });
        }
    }
    if !is_custom(PRECISION) {
        edits.extend(precision_edits(&tokens)?);
    }

    // Spaces keep a replacement apart from a keyword that touched a quote.
    edits.sort_by_key(|edit| edit.range.start);
    let mut translated = String::new();
    let mut copied_to = 0;
    for Edit { range, text } in edits {
        translated.extend([&filter[copied_to..range.start], " ", &text, " "]);
        copied_to = range.end;
    }
    Ok(translated + &filter[copied_to..])
}

fn is_name(token: &Token, name: &str) -> bool {
    token.kind == TokenKind::Name && token.text == name
}

/// A condition `NAME = value`, whose value is a text or an integer.
struct Equality<'a> {
    name: &'a Token,
    value: &'a Token,
}

impl Equality<'_> {
    /// Replaces the whole condition.
    fn replace(&self, text: String) -> Edit {
        Edit {
            range: self.name.start..self.value.end,
            text,
        }
    }
}

/// The conditions that compare the attribute `name` with one value by `=`.
fn equalities<'a>(tokens: &'a [Token], name: &'a str) -> impl Iterator<Item = Equality<'a>> {
    tokens.windows(3).filter_map(move |window| {
        let [left, operator, value] = window else {
            return None;
        };
        let is_equality = is_name(left, name)
            && operator.kind == TokenKind::Sign("=")
            && matches!(value.kind, TokenKind::Text | TokenKind::Integer);
        is_equality.then_some(Equality { name: left, value })
    })
}

/// Replaces the spellings of statuses that only archives know by numbers.
fn status_edits(tokens: &[Token]) -> Vec<Edit> {
    let mut edits = Vec::new();
    for condition in equalities(tokens, "ExecutionStatus") {
        let written = condition.value.text.trim();
        let known = STATUSES.iter().find(|(name, status)| {
            written.eq_ignore_ascii_case(name) || written.parse::<i32>() == Ok(*status as i32)
        });
        if let Some((_, status)) = known {
            edits.push(condition.replace(format!("ExecutionStatus = {}", *status as i32)));
        }
    }
    edits
}

/// Removes `SearchPrecision`, and widens each time that is compared by `=` to the day, hour, minute or second around it.
fn precision_edits(tokens: &[Token]) -> Result<Vec<Edit>, PrecisionError> {
    let mentions = tokens
        .iter()
        .filter(|token| is_name(token, PRECISION))
        .count();
    if mentions == 0 {
        return Ok(Vec::new());
    }

    // The precision is an option of the whole filter, and has no meaning in one of its branches.
    let has_branches = tokens
        .iter()
        .any(|token| matches!(token.kind, TokenKind::Word("or" | "not")));
    if has_branches {
        return Err(PrecisionError::NotConjunction);
    }

    let conditions: Vec<_> = equalities(tokens, PRECISION).collect();
    let period_s = period_s(&conditions, mentions)?;
    let mut edits: Vec<_> = conditions
        .iter()
        .map(|condition| condition.replace(ALWAYS_TRUE.into()))
        .collect();

    let times: Vec<_> = equalities(tokens, "StartTime")
        .chain(equalities(tokens, "CloseTime"))
        .collect();
    if times.is_empty() {
        return Err(PrecisionError::WithoutTime);
    }
    for condition in times {
        // A malformed time stays as it is, and the parser of filters refuses it.
        if let Some(first_s) = start_of_period(condition.value, period_s) {
            let first_ns = first_s.saturating_mul(NANOS_PER_SECOND);
            let last_ns = first_ns.saturating_add(period_s * NANOS_PER_SECOND - 1);
            let name = &condition.name.text;
            edits.push(condition.replace(format!("{name} BETWEEN {first_ns} AND {last_ns}")));
        }
    }
    Ok(edits)
}

/// The length of the period that the conditions on `SearchPrecision` ask for. The filter names it `mentions` times.
fn period_s(conditions: &[Equality<'_>], mentions: usize) -> Result<i64, PrecisionError> {
    let Some(first) = conditions.first().filter(|_| conditions.len() == mentions) else {
        return Err(PrecisionError::Unknown);
    };
    if conditions
        .iter()
        .any(|other| other.value.text != first.value.text)
    {
        return Err(PrecisionError::Several);
    }

    let known = PRECISIONS
        .iter()
        .find(|(name, _)| *name == first.value.text);
    known
        .map(|(_, seconds)| *seconds)
        .ok_or(PrecisionError::Unknown)
}

/// The second since 1970 at which the period around a time begins, in the time's own zone. An integer is nanoseconds
/// since 1970, in UTC.
fn start_of_period(time: &Token, period_s: i64) -> Option<i64> {
    if time.kind == TokenKind::Integer {
        let seconds = time.text.parse::<i64>().ok()? / NANOS_PER_SECOND;
        return Some(seconds - seconds % period_s);
    }

    // Read as UTC, the date and the time of day say how far the period has gone on the caller's clock.
    let seconds = parse_time(&time.text)?.div_euclid(MICROS_PER_SECOND);
    let date_and_time = time.text.get(.."2026-01-01T00:00:00".len())?;
    let local_seconds = parse_time(&format!("{date_and_time}Z"))? / MICROS_PER_SECOND;
    Some(seconds - local_seconds.rem_euclid(period_s))
}
