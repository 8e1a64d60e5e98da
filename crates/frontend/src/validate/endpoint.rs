//! Nexus endpoints.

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

pub(crate) fn id(id: &str) -> CallResult<()> {
    match id.len() {
        0 => Err(invalid("endpoint ID not set")),
        _ if id.parse::<RunId>().is_ok() => Ok(()),
        36 => Err(invalid("malformed endpoint ID: \"invalid UUID format\"")),
        length => Err(invalid(format!(
            "malformed endpoint ID: \"invalid UUID length: {length}\""
        ))),
    }
}

/// Names all that is wrong.
pub(crate) fn spec(spec: &EndpointSpec) -> CallResult<()> {
    let mut problems = problems_of_name(&spec.name);
    match spec
        .target
        .as_ref()
        .and_then(|target| target.variant.as_ref())
    {
        Some(Variant::Worker(worker)) => problems.extend(problems_of_worker(worker)),
        Some(Variant::External(external)) => problems.extend(problem_of_url(&external.url)),
        None => problems.push("empty target variant".into()),
    }
    if spec
        .description
        .as_ref()
        .is_some_and(|description| description.encoded_len() > DESCRIPTION_SIZE_MAX)
    {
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

fn problems_of_name(name: &str) -> Vec<String> {
    if name.is_empty() {
        return vec!["endpoint name not set".into()];
    }
    let is_inner = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    let matches = matches!(name.as_bytes(), [first, inner @ .., last]
        if first.is_ascii_alphabetic() && inner.iter().all(is_inner) && last.is_ascii_alphanumeric());
    let too_long = (name.len() > NAME_LENGTH_MAX)
        .then(|| format!("endpoint name exceeds length limit of {NAME_LENGTH_MAX}"));
    too_long
        .into_iter()
        .chain((!matches).then(|| format!("endpoint name must match the regex: {NAME_PATTERN:?}")))
        .collect()
}

fn problems_of_worker(
    Worker {
        namespace,
        task_queue,
    }: &Worker,
) -> impl Iterator<Item = String> {
    let of_queue = match task_queue.len() {
        0 => Some("taskQueue is not set".into()),
        1..=ID_LENGTH_MAX => rules::check_queue(task_queue)
            .err()
            .map(|why| why.to_string()),
        _ => Some("taskQueue length exceeds limit".into()),
    };
    let of_queue = of_queue.map(|why: String| format!("invalid target task queue: {why:?}"));
    namespace
        .is_empty()
        .then(|| "target namespace not set".into())
        .into_iter()
        .chain(of_queue)
}

fn problem_of_url(url: &str) -> Option<String> {
    Some(
        match (
            url.len(),
            url.split_once("://").map_or("", |(scheme, _)| scheme),
        ) {
            (0, _) => "empty target URL".into(),
            (length, _) if length > URL_LENGTH_MAX => {
                format!("target URL length exceeds limit of {URL_LENGTH_MAX}")
            }
            _ if Origin::of(url).is_some() => return None,
            // Not quoted: it may hold a password, and every user may read endpoints.
            (_, "http" | "https") => {
                "invalid target URL: it is malformed, or contains a user name".into()
            }
            (_, scheme) if scheme.starts_with(|c: char| !c.is_ascii_alphabetic()) => {
                format!("invalid target URL: parse {scheme:?}: a scheme must begin with a letter")
            }
            (_, scheme) => format!("invalid target URL scheme: {scheme:?}, expected http or https"),
        },
    )
}
