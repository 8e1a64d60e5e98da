//! The authenticated principal of a call, and its authorization checks.

use mainstay_base::Timestamp;

use crate::{Grant, Needs, Rights, Scope};

/// How a caller was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallerKind {
    /// Not at all: authentication is not required.
    Anonymous,
    /// By an API key.
    Key,
    /// By a JWT of an identity provider.
    Jwt,
    /// By an mTLS client certificate.
    Certificate,
    /// By the admin socket on the node's own machine.
    Local,
    /// The cluster itself.
    Cluster,
}

impl CallerKind {
    /// The name stored in history events and in the audit log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Anonymous => "anybody",
            Self::Key => "key",
            Self::Jwt => "jwt",
            Self::Certificate => "certificate",
            Self::Local => "local",
            Self::Cluster => "cluster",
        }
    }
}

/// A principal and its roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// How it was authenticated.
    pub kind: CallerKind,
    /// The key's name, the token's subject, the certificate's name, or the user.
    pub name: String,
    /// The id of its API key; empty without one.
    pub key_id: String,
    /// Its roles, which are additive.
    pub grants: Vec<Grant>,
    /// When its credentials expire, if they do.
    pub until: Option<Timestamp>,
}

impl Caller {
    /// A cluster admin.
    #[must_use]
    pub fn admin(kind: CallerKind, name: impl Into<String>) -> Self {
        let cluster_admin = Grant {
            scope: Scope::Cluster,
            role: crate::Role::Admin,
        };
        Self {
            kind,
            name: name.into(),
            key_id: String::new(),
            grants: vec![cluster_admin],
            until: None,
        }
    }

    /// Its rights in a namespace.
    #[must_use]
    pub fn rights_in(&self, namespace: &str) -> Rights {
        self.grants.iter().fold(Rights::NONE, |rights, grant| {
            rights | grant.rights_in(namespace)
        })
    }

    /// Its cluster-wide rights.
    #[must_use]
    pub fn rights_in_cluster(&self) -> Rights {
        self.grants
            .iter()
            .filter(|grant| grant.scope == Scope::Cluster)
            .fold(Rights::NONE, |rights, grant| rights | grant.role.rights())
    }

    /// Whether it is authorized for a call. `namespace` is the call's target, or empty.
    #[must_use]
    pub fn allows(&self, needs: Needs, namespace: &str) -> bool {
        match needs {
            Needs::Nothing | Needs::Credentials => true,
            Needs::AnyRole => !self.grants.is_empty(),
            Needs::Namespace(any_of) => self.rights_in(namespace).intersects(any_of),
            Needs::Cluster(any_of) => self.rights_in_cluster().intersects(any_of),
        }
    }

    /// Whether it is authorized for a call in at least one namespace.
    #[must_use]
    pub fn allows_somewhere(&self, needs: Needs) -> bool {
        match needs {
            Needs::Namespace(any_of) => self
                .grants
                .iter()
                .any(|grant| grant.role.rights().intersects(any_of)),
            needs => self.allows(needs, ""),
        }
    }

    /// Whether it may grant all of these roles. It must be admin of their scopes, which prevents privilege escalation.
    #[must_use]
    pub fn may_grant(&self, grants: &[Grant]) -> bool {
        let admin_grants: Vec<&Grant> = self
            .grants
            .iter()
            .filter(|grant| grant.role == crate::Role::Admin)
            .collect();

        grants
            .iter()
            .all(|wanted| admin_grants.iter().any(|held| held.covers(wanted)))
    }

    /// Its role in a namespace, for error messages: `worker in billing`.
    #[must_use]
    pub fn describe_rights(&self, namespace: &str) -> String {
        let (rights, place) = match namespace {
            "" => (self.rights_in_cluster(), "the cluster"),
            namespace => (self.rights_in(namespace), namespace),
        };
        match rights.role() {
            Some(role) => format!("{role} in {place}"),
            None => format!("no role in {place}"),
        }
    }

    /// Why a call is denied: `billing-workers has worker in billing; TerminateWorkflowExecution needs write.`
    #[must_use]
    pub fn explain_denial(&self, method: &str, needs: Needs, namespace: &str) -> String {
        let place = if matches!(needs, Needs::Namespace(_)) {
            namespace
        } else {
            ""
        };
        format!(
            "{} has {}; {method} needs {needs}.",
            self.name,
            self.describe_rights(place)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::methods;

    fn caller(grants: &[&str]) -> Caller {
        let grants = grants.iter().map(|grant| grant.parse().unwrap()).collect();
        Caller {
            grants,
            ..Caller::admin(CallerKind::Key, "somebody")
        }
    }

    #[test]
    fn roles_add_up() {
        let both = caller(&["a:read", "a:worker", "b*:write"]);
        let poll = methods::needs("WorkflowService", "PollWorkflowTaskQueue").unwrap();
        let start = methods::needs("WorkflowService", "StartWorkflowExecution").unwrap();
        assert!(both.allows(poll, "a") && !both.allows(start, "a") && both.allows(start, "bc"));
        assert!(!both.allows(poll, "c") && !both.allows(poll, ""));
        assert_eq!(both.describe_rights("c"), "no role in c");
        assert_eq!(both.describe_rights("bc"), "write in bc");
    }

    #[test]
    fn a_denial_names_the_held_and_the_required_role() {
        let somebody = caller(&["a:worker", "cluster:read"]);
        let told = |service, method, namespace| {
            let needs = methods::needs(service, method).unwrap();
            somebody.explain_denial(method, needs, namespace)
        };
        let end = "TerminateWorkflowExecution";
        assert_eq!(
            told("WorkflowService", end, "a"),
            format!("somebody has worker in a; {end} needs write.")
        );
        assert_eq!(
            told("AdminService", "MoveShard", "a"),
            "somebody has read in the cluster; MoveShard needs admin."
        );
        let described = caller(&[]).explain_denial(
            "DescribeNamespace",
            Needs::Namespace(Rights::READ_OR_WORK),
            "b",
        );
        assert_eq!(
            described,
            "somebody has no role in b; DescribeNamespace needs read or worker."
        );
    }

    #[test]
    fn only_an_admin_grants_roles() {
        let wanted = ["team-a:worker".parse().unwrap()];
        assert!(
            caller(&["team-*:admin"]).may_grant(&wanted)
                && caller(&["cluster:admin"]).may_grant(&wanted)
        );
        assert!(
            !caller(&["team-a:write"]).may_grant(&wanted)
                && !caller(&["team-b:admin"]).may_grant(&wanted)
        );
    }
}
