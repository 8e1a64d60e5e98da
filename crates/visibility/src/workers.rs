//! The filter language for workers: the same grammar, other names, fewer operators, and heartbeats instead of rows.
//!
//! Only what cannot be read is an error. What is read and means nothing here (an unknown name, `IN`, `NOT`) lets no
//! worker through.

use std::cmp::Ordering;

use mainstay_api::temporal::worker::v1::WorkerHeartbeat;
use prost_types::Timestamp;

use crate::ast::Ast;
use crate::{grammar, literal};

/// A filter, ready to test workers.
#[derive(Clone, Debug)]
pub struct WorkerQuery(Option<Ast>);

/// The filter has a part that means nothing for workers. Such a filter matches no worker.
struct Meaningless;

/// A worker's attribute.
enum Field {
    Text(String),
    /// Microseconds since the epoch.
    Time(i64),
}

impl WorkerQuery {
    /// Parses a filter. An empty one matches all workers.
    ///
    /// # Errors
    /// Temporal's text for INVALID_ARGUMENT.
    pub fn parse(filter: &str) -> Result<Self, String> {
        if filter.trim().is_empty() {
            return Ok(Self(None));
        }

        grammar::check_operators(filter)?;
        let statement =
            grammar::parse_where(filter).map_err(|error| format!("malformed query: {error}"))?;
        if statement.has_limit {
            return Err("operation is not supported: 'limit' clause".into());
        }
        Ok(Self(statement.filter))
    }

    /// Whether the filter lets a worker through.
    pub fn matches(&self, worker: &WorkerHeartbeat) -> bool {
        self.0
            .as_ref()
            .is_none_or(|filter| test(filter, worker).unwrap_or(false))
    }
}

/// Evaluates a filter for a worker. AND and OR do not short-circuit, so a meaningless part is noticed wherever it stands.
fn test(filter: &Ast, worker: &WorkerHeartbeat) -> Result<bool, Meaningless> {
    match filter {
        Ast::Paren(inner) => test(inner, worker),
        Ast::And(parts) => {
            let mut all_match = true;
            for part in parts {
                all_match &= test(part, worker)?;
            }
            Ok(all_match)
        }
        Ast::Or(parts) => {
            let mut any_matches = false;
            for part in parts {
                any_matches |= test(part, worker)?;
            }
            Ok(any_matches)
        }
        Ast::Compare {
            left,
            operator,
            right,
            ..
        } => compare(&field(left, worker)?, operator, right),
        Ast::Range {
            left,
            negated: false,
            from,
            to,
        } => {
            let Field::Time(at) = field(left, worker)? else {
                return Err(Meaningless);
            };
            Ok(time(from)? <= at && at <= time(to)?)
        }
        Ast::Is {
            subject: Ok(name),
            suffix: suffix @ ("is null" | "is not null"),
        } => {
            let is_missing = match field(&Ast::Column(name.clone()), worker)? {
                Field::Text(text) => text.is_empty(),
                Field::Time(at) => at == 0,
            };
            Ok(is_missing == (*suffix == "is null"))
        }
        _ => Err(Meaningless),
    }
}

/// Reads the attribute that `name` names from a worker's heartbeat.
fn field(name: &Ast, worker: &WorkerHeartbeat) -> Result<Field, Meaningless> {
    let Ast::Column(name) = name else {
        return Err(Meaningless);
    };

    let deployment = worker.deployment_version.clone().unwrap_or_default();
    let text = match name.as_str() {
        "WorkerInstanceKey" => worker.worker_instance_key.clone(),
        "WorkerIdentity" => worker.worker_identity.clone(),
        "HostName" => worker.host_info.clone().unwrap_or_default().host_name,
        "TaskQueue" => worker.task_queue.clone(),
        "DeploymentName" => deployment.deployment_name,
        "BuildId" => deployment.build_id,
        "SdkName" => worker.sdk_name.clone(),
        "SdkVersion" => worker.sdk_version.clone(),
        "WorkerStatus" | "Status" | "status" => status(worker),
        "StartTime" => return Ok(Field::Time(micros(worker.start_time.as_ref()))),
        "HeartbeatTime" => return Ok(Field::Time(micros(worker.heartbeat_time.as_ref()))),
        _ => return Err(Meaningless),
    };
    Ok(Field::Text(text))
}

/// `WORKER_STATUS_SHUTTING_DOWN` as `ShuttingDown`.
fn status(worker: &WorkerHeartbeat) -> String {
    let word = |word: &str| {
        let (first, rest) = word.split_at(word.len().min(1));
        format!("{first}{}", rest.to_ascii_lowercase())
    };
    worker
        .status()
        .as_str_name()
        .trim_start_matches("WORKER_STATUS_")
        .split('_')
        .map(word)
        .collect()
}

/// A timestamp in microseconds since the epoch; 0 if there is none.
fn micros(at: Option<&Timestamp>) -> i64 {
    at.map_or(0, |at| {
        at.seconds
            .saturating_mul(1_000_000)
            .saturating_add(i64::from(at.nanos / 1_000))
    })
}

/// Parses a value of the filter as a time in microseconds.
fn time(value: &Ast) -> Result<i64, Meaningless> {
    match value {
        Ast::Value(_, text) => literal::time(text).ok_or(Meaningless),
        _ => Err(Meaningless),
    }
}

/// Evaluates `field operator value`. Texts have equality and prefixes, and times have equality and order.
fn compare(field: &Field, operator: &str, value: &Ast) -> Result<bool, Meaningless> {
    let Ast::Value(_, text) = value else {
        return Err(Meaningless);
    };

    match (field, operator) {
        (Field::Text(_), _) if text.is_empty() => Err(Meaningless),
        (Field::Text(actual), "=") => Ok(actual == text),
        (Field::Text(actual), "!=") => Ok(actual != text),
        (Field::Text(actual), "starts_with") => Ok(actual.starts_with(text.as_str())),
        (Field::Text(actual), "not starts_with") => Ok(!actual.starts_with(text.as_str())),
        (Field::Text(_), _) => Err(Meaningless),
        (Field::Time(at), _) => {
            let order = at.cmp(&time(value)?);
            match operator {
                "=" => Ok(order == Ordering::Equal),
                "!=" => Ok(order != Ordering::Equal),
                "<" => Ok(order == Ordering::Less),
                "<=" => Ok(order != Ordering::Greater),
                ">" => Ok(order == Ordering::Greater),
                ">=" => Ok(order != Ordering::Less),
                _ => Err(Meaningless),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_api::temporal::enums::v1::WorkerStatus;

    fn matches(filter: &str) -> bool {
        let worker = WorkerHeartbeat {
            worker_identity: "me".into(),
            task_queue: "tq".into(),
            status: WorkerStatus::ShuttingDown as i32,
            start_time: Some(Timestamp {
                seconds: 1_299_215_167,
                nanos: 0,
            }),
            ..WorkerHeartbeat::default()
        };
        WorkerQuery::parse(filter).expect("reads").matches(&worker)
    }

    #[test]
    fn names_and_operators() {
        assert!(
            matches("")
                && matches(
                    "TaskQueue = 'tq' AND (WorkerIdentity = 'you' OR Status = 'ShuttingDown')"
                )
        );
        assert!(matches("WorkerIdentity STARTS_WITH 'm'") && !matches("WorkerIdentity != 'me'"));
        assert!(matches(
            "StartTime BETWEEN '2000-01-01T00:00:00Z' AND '2020-01-01T00:00:00Z'"
        ));
        assert!(matches(
            "HostName IS NULL AND HeartbeatTime IS NULL AND StartTime IS NOT NULL"
        ));
        assert!(!matches("StartTime < '2000-01-01T00:00:00Z'"));
    }

    #[test]
    fn what_means_nothing_finds_nothing() {
        for filter in [
            "NoSuch = 1",
            "TaskQueue",
            "TaskQueue > 'a'",
            "NOT TaskQueue = 'x'",
            "SdkName = ''",
        ] {
            assert!(!matches(filter), "{filter}");
        }
        assert!(!matches("TaskQueue IN ('tq')"));
    }

    #[test]
    fn what_cannot_be_read_is_an_error() {
        let text = |filter| {
            WorkerQuery::parse(filter)
                .map(drop)
                .expect_err("is refused")
        };
        assert_eq!(
            text("TaskQueue ="),
            "malformed query: syntax error at position 39"
        );
        assert_eq!(
            text("ORDER BY TaskQueue"),
            "malformed query: syntax error at position 33 near 'order'"
        );
    }
}
