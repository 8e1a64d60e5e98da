//! `auth can METHOD`: checks whether the caller is authorized for a method. The server reports the caller's roles, and
//! this command compares them with what the method needs.

use clap::Args;
use mainstay_access::{Caller, CallerKind, Needs, Rights, methods};
use mainstay_api::admin::WhoAmIResponse;
use serde_json::{Value, json};

use super::{AuthCommandError, say, whoami};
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
    /// Empty for a method that is not about a namespace.
    namespace: String,
    /// The lowest role that is authorized, if one is needed.
    needs: String,
    /// The caller's role in that namespace, or in the cluster.
    has: String,
}

/// Prints the decision. Fails if the caller is not authorized.
pub async fn run(flags: &Can, is_json: bool) -> Result<(), AuthCommandError> {
    let (method, needs) = find(&flags.method)?;
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    let identity = whoami::fetch(&target).await?;
    let decision = Decision::of(&identity, method, needs, target.namespace())?;

    if is_json {
        say(decision.json().to_string());
    } else if decision.allowed {
        say("yes");
    }

    if !decision.allowed {
        let Decision {
            method, needs, has, ..
        } = decision;
        return Err(AuthCommandError::NotAuthorized {
            caller: identity.name,
            has,
            method,
            needs,
        });
    }
    Ok(())
}

impl Decision {
    /// Decides as the server would, from the grants that it has reported.
    fn of(
        identity: &WhoAmIResponse,
        method: &str,
        needs: Needs,
        namespace: &str,
    ) -> Result<Self, AuthCommandError> {
        let grants = identity
            .grants
            .iter()
            .map(|grant| grant.parse())
            .collect::<Result<_, _>>();
        let grants = grants.map_err(|reason| AuthCommandError::UnknownRole { reason })?;
        // Only the name is taken from `admin`: its grants are replaced by the reported ones.
        let caller = Caller {
            grants,
            ..Caller::admin(CallerKind::Anonymous, identity.name.clone())
        };

        let least_role =
            |rights: Rights| rights.least_role().map_or("", mainstay_access::Role::name);
        // An empty scope means that the method is about no single namespace.
        let (scope, needs_text) = match needs {
            Needs::Nothing | Needs::Credentials => ("", ""),
            Needs::AnyRole => ("", "any role"),
            Needs::Namespace(any_of) => (namespace, least_role(any_of)),
            Needs::Cluster(any_of) => ("", least_role(any_of)),
        };

        Ok(Self {
            allowed: caller.allows(needs, namespace),
            method: method.to_owned(),
            namespace: scope.to_owned(),
            needs: needs_text.to_owned(),
            has: caller.describe_rights(scope),
        })
    }

    /// What `-o json` prints.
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

/// Every method: the name of its service, its own name, and what it needs.
fn all_methods() -> impl Iterator<Item = (&'static str, &'static str, Needs)> {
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

/// Finds a method by `METHOD`, `SERVICE/METHOD` or its full gRPC path, ignoring case. The error suggests the nearest name.
fn find(text: &str) -> Result<(&'static str, Needs), AuthCommandError> {
    let (service, name) = text.rsplit_once('/').unwrap_or(("", text));
    let service = service.rsplit(['.', '/']).next().unwrap_or_default();
    let mut matching = all_methods().filter(|(known_service, method, _)| {
        method.eq_ignore_ascii_case(name)
            && (service.is_empty() || known_service.eq_ignore_ascii_case(service))
    });
    if let Some((_, method, needs)) = matching.next() {
        return Ok((method, needs));
    }

    let name = name.to_lowercase();
    // A method whose name contains the text ranks before all others: an abbreviation is more likely than a typo.
    let distance = |method: &str| (!method.contains(&name), edit_distance(method, &name));
    let nearest = all_methods()
        .map(|(_, method, _)| (distance(&method.to_lowercase()), method))
        .min();
    let nearest = nearest.map_or("", |(_, method)| method);
    Err(AuthCommandError::UnknownMethod {
        method: text.to_owned(),
        nearest,
    })
}

/// The Levenshtein distance.
fn edit_distance(one: &str, other: &str) -> usize {
    // One row of the usual table, which is overwritten from left to right for each character of `one`.
    let mut row: Vec<usize> = (0..=other.chars().count()).collect();
    for (line, a) in one.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = line + 1;
        for (column, b) in other.chars().enumerate() {
            let above = row[column + 1];
            let substitution = diagonal + usize::from(a != b);
            row[column + 1] = substitution.min(above + 1).min(row[column] + 1);
            diagonal = above;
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
                find(text).ok().map(|(method, _)| method),
                Some("TerminateWorkflowExecution")
            );
        }
        let near = |text: &str| find(text).expect_err("is none").to_string();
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
