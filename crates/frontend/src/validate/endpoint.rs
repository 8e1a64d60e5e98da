//! Validation of the ids and specifications of Nexus endpoints.

use mainstay_api::temporal::nexus::v1::EndpointSpec;
use mainstay_api::temporal::nexus::v1::endpoint_target::{Variant, Worker};
use mainstay_base::RunId;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_engine::rules;
use mainstay_nexus::address::Origin;
use prost::Message;

use crate::status::{CallResult, invalid};

const NAME_LENGTH_MAX: usize = 200;
const NAME_PATTERN: &str = r"^[a-zA-Z][a-zA-Z0-9\-]*[a-zA-Z0-9]$";
const URL_LENGTH_MAX: usize = 4_096;
const DESCRIPTION_SIZE_MAX: usize = 20_000;

/// The length of a UUID in its usual form, with hyphens.
const UUID_LENGTH: usize = 36;

/// Checks that an endpoint's id is a UUID.
pub(crate) fn id(id: &str) -> CallResult<()> {
    match id.len() {
        0 => Err(invalid("endpoint ID not set")),
        _ if id.parse::<RunId>().is_ok() => Ok(()),
        UUID_LENGTH => Err(invalid("malformed endpoint ID: \"invalid UUID format\"")),
        length => Err(invalid(format!(
            "malformed endpoint ID: \"invalid UUID length: {length}\""
        ))),
    }
}

/// Checks an endpoint's specification. The error lists all problems, not only the first.
pub(crate) fn spec(spec: &EndpointSpec) -> CallResult<()> {
    let mut problems = problems_of_name(&spec.name);

    let target = spec
        .target
        .as_ref()
        .and_then(|target| target.variant.as_ref());
    match target {
        Some(Variant::Worker(worker)) => problems.extend(problems_of_worker(worker)),
        Some(Variant::External(external)) => problems.extend(problem_of_url(&external.url)),
        None => problems.push("empty target variant".into()),
    }

    let description_size = spec.description.as_ref().map_or(0, Message::encoded_len);
    if description_size > DESCRIPTION_SIZE_MAX {
        problems.push(format!(
            "description size exceeds limit of {DESCRIPTION_SIZE_MAX}"
        ));
    }

    if problems.is_empty() {
        Ok(())
    } else {
        Err(invalid(problems.join(", ")))
    }
}

/// The error texts for an endpoint's name, which must be short enough and match [`NAME_PATTERN`].
fn problems_of_name(name: &str) -> Vec<String> {
    if name.is_empty() {
        return vec!["endpoint name not set".into()];
    }

    let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    let matches_pattern = matches!(name.as_bytes(), [first, inner @ .., last]
        if first.is_ascii_alphabetic() && inner.iter().all(is_inner) && last.is_ascii_alphanumeric());

    let mut problems = Vec::new();
    if name.len() > NAME_LENGTH_MAX {
        problems.push(format!(
            "endpoint name exceeds length limit of {NAME_LENGTH_MAX}"
        ));
    }
    if !matches_pattern {
        problems.push(format!(
            "endpoint name must match the regex: {NAME_PATTERN:?}"
        ));
    }
    problems
}

/// The error texts for a target that is a task queue in a namespace.
fn problems_of_worker(worker: &Worker) -> Vec<String> {
    let mut problems = Vec::new();
    if worker.namespace.is_empty() {
        problems.push("target namespace not set".into());
    }

    let queue_problem: Option<String> = match worker.task_queue.len() {
        0 => Some("taskQueue is not set".into()),
        1..=ID_LENGTH_MAX => rules::check_queue(&worker.task_queue)
            .err()
            .map(|why| why.to_string()),
        _ => Some("taskQueue length exceeds limit".into()),
    };
    if let Some(why) = queue_problem {
        problems.push(format!("invalid target task queue: {why:?}"));
    }

    problems
}

/// The error text for the URL of an external target, or `None` if the URL is valid.
fn problem_of_url(url: &str) -> Option<String> {
    if url.is_empty() {
        return Some("empty target URL".into());
    }
    if url.len() > URL_LENGTH_MAX {
        return Some(format!(
            "target URL length exceeds limit of {URL_LENGTH_MAX}"
        ));
    }
    if Origin::of(url).is_some() {
        return None;
    }

    let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
    let problem = match scheme {
        // The URL is not quoted: it may hold a password, and every user may read endpoints.
        "http" | "https" => "invalid target URL: it is malformed, or contains a user name".into(),
        _ if scheme.starts_with(|c: char| !c.is_ascii_alphabetic()) => {
            format!("invalid target URL: parse {scheme:?}: a scheme must begin with a letter")
        }
        _ => format!("invalid target URL scheme: {scheme:?}, expected http or https"),
    };
    Some(problem)
}
