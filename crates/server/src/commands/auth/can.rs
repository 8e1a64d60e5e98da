//! `auth can METHOD`: whether the caller is authorized for a method. The server reports the caller's roles; what a
//! method needs is known here.

use clap::Args;
use mainstay_access::{Caller, CallerKind, Needs, Rights, methods};
use mainstay_api::admin::WhoAmIResponse;
use serde_json::{Value, json};

use super::{say, whoami};
use crate::Failure;
use crate::client::{ClientFlags, Target};

const SERVICES: [&str; 3] = ["WorkflowService", "OperatorService", "AdminService"];

/// Flags of `auth can`.
#[derive(Debug, Args)]
pub struct Can {
    /// The method, such as TerminateWorkflowExecution.
    pub method: String,
    /// The namespace. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n')]
    pub namespace: Option<String>,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// The result of the authorization check.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decision {
    allowed: bool,
    method: String,
    /// Empty for calls that are about no namespace.
    namespace: String,
    /// The lowest role that is authorized, if one is needed.
    needs: String,
    /// What the caller has there.
    has: String,
}

pub async fn run(flags: &Can, json_wanted: bool) -> Result<(), Failure> {
    let (method, needs) = find(&flags.method)?;
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    let who = whoami::ask(&target).await?;
    let answer = Decision::of(&who, method, needs, target.namespace())?;
    if json_wanted {
        say(answer.json().to_string());
    } else if answer.allowed {
        say("yes");
    }
    let Decision {
        method, needs, has, ..
    } = &answer;
    if answer.allowed {
        Ok(())
    } else {
        Err(format!(
            "no: {} has {has}; {method} needs {needs}",
            who.name
        ))
    }
}

impl Decision {
    fn of(
        who: &WhoAmIResponse,
        method: &str,
        needs: Needs,
        namespace: &str,
    ) -> Result<Self, Failure> {
        let grants = who
            .grants
            .iter()
            .map(|grant| grant.parse())
            .collect::<Result<_, _>>();
        let grants = grants.map_err(|problem| {
            format!("the server names a role that this release does not know: {problem}")
        })?;
        let caller = Caller {
            grants,
            ..Caller::admin(CallerKind::Anonymous, who.name.clone())
        };
        let least = |rights: Rights| rights.least_role().map_or("", mainstay_access::Role::name);
        let (place, needs_text) = match needs {
            Needs::Nothing | Needs::Credentials => ("", ""),
            Needs::AnyRole => ("", "any role"),
            Needs::Namespace(any_of) => (namespace, least(any_of)),
            Needs::Cluster(any_of) => ("", least(any_of)),
        };
        Ok(Self {
            allowed: caller.allows(needs, namespace),
            method: method.to_owned(),
            namespace: place.to_owned(),
            needs: needs_text.to_owned(),
            has: caller.describe_rights(place),
        })
    }

    pub fn json(&self) -> Value {
        let Self {
            allowed,
            method,
            namespace,
            needs,
            has,
        } = self;
        json!({ "allowed": allowed, "method": method, "namespace": namespace, "needs": needs, "has": has })
    }
}

fn all() -> impl Iterator<Item = (&'static str, &'static str, Needs)> {
    let tables = [
        methods::WORKFLOW_SERVICE,
        methods::OPERATOR_SERVICE,
        methods::ADMIN_SERVICE,
    ];
    SERVICES
        .into_iter()
        .zip(tables)
        .flat_map(|(service, table)| {
            table.iter().flat_map(move |(needs, names)| {
                names.iter().map(move |name| (service, *name, *needs))
            })
        })
}

/// A method by its name, with or without its service, as `SERVICE/METHOD`.
fn find(text: &str) -> Result<(&'static str, Needs), Failure> {
    let (service, name) = text.rsplit_once('/').unwrap_or(("", text));
    let service = service.rsplit(['.', '/']).next().unwrap_or_default();
    let mut found = all().filter(|(known, method, _)| {
        method.eq_ignore_ascii_case(name)
            && (service.is_empty() || known.eq_ignore_ascii_case(service))
    });
    if let Some((_, method, needs)) = found.next() {
        return Ok((method, needs));
    }
    let name = name.to_lowercase();
    // A substring of the name is more likely than a typo.
    let distance = |method: &str| (!method.contains(&name), edit_distance(method, &name));
    let near = all()
        .map(|(_, method, _)| (distance(&method.to_lowercase()), method))
        .min();
    let near = near.map_or("", |(_, method)| method);
    Err(format!("there is no method {text}; did you mean {near}?"))
}

/// The Levenshtein distance.
fn edit_distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.chars().count()).collect();
    for (line, a) in one.chars().enumerate() {
        let mut before = row[0];
        row[0] = line + 1;
        for (column, b) in other.chars().enumerate() {
            let changed = before + usize::from(a != b);
            before = row[column + 1];
            row[column + 1] = changed.min(before + 1).min(row[column] + 1);
        }
    }
    row.last().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_method_is_found_however_it_is_written_and_the_nearest_otherwise() {
        for text in [
            "TerminateWorkflowExecution",
            "terminateworkflowexecution",
            "WorkflowService/TerminateWorkflowExecution",
            "/temporal.api.workflowservice.v1.WorkflowService/TerminateWorkflowExecution",
        ] {
            assert_eq!(
                find(text).map(|(method, _)| method),
                Ok("TerminateWorkflowExecution")
            );
        }
        let near = |text: &str| find(text).expect_err("is none");
        assert!(near("TerminateWorkflow").ends_with("did you mean TerminateWorkflowExecution?"));
        assert!(near("terminate").contains("did you mean Terminate"));
        assert!(near("CreateKye").ends_with("did you mean CreateKey?"));
        assert!(find("OperatorService/CreateKey").is_err());
        assert_eq!(
            (
                edit_distance("abc", "abc"),
                edit_distance("", "ab"),
                edit_distance("kitten", "sitting")
            ),
            (0, 2, 3)
        );
    }

    #[test]
    fn a_refusal_says_what_is_missing() {
        let who = WhoAmIResponse {
            grants: vec!["billing:worker".into()],
            ..WhoAmIResponse::default()
        };
        let answer = |method: &str, namespace: &str| {
            let (method, needs) = find(method).expect("is one");
            Decision::of(&who, method, needs, namespace).expect("answers")
        };
        assert!(
            answer("PollWorkflowTaskQueue", "billing").allowed
                && answer("GetSystemInfo", "other").allowed
        );
        let refused = answer("TerminateWorkflowExecution", "billing");
        assert_eq!(
            (
                refused.allowed,
                refused.needs.as_str(),
                refused.has.as_str()
            ),
            (false, "write", "worker in billing")
        );
        assert_eq!(answer("MoveShard", "billing").has, "no role in the cluster");
    }
}
