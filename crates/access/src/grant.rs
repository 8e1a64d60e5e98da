//! Grants: `SCOPE:ROLE`, such as `billing:worker`, `team-a-*:write` and `cluster:read`.

use std::fmt;
use std::str::FromStr;

use crate::{Rights, Role};

/// The name of the cluster scope. Temporal uses the name of its system namespace.
const CLUSTER: &str = "cluster";
const CLUSTER_IN_TEMPORAL: &str = "temporal-system";

/// Where a role applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The cluster and all its namespaces.
    Cluster,
    /// One namespace.
    Namespace(String),
    /// All namespaces with this prefix, including future ones.
    Prefix(String),
}

/// A role binding: a role in a scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Where the role applies.
    pub scope: Scope,
    /// The role.
    pub role: Role,
}

impl Grant {
    /// The rights that it gives in a namespace.
    #[must_use]
    pub fn rights_in(&self, namespace: &str) -> Rights {
        let applies = match &self.scope {
            Scope::Cluster => true,
            Scope::Namespace(name) => name == namespace,
            Scope::Prefix(prefix) => namespace.starts_with(prefix.as_str()),
        };
        if applies {
            self.role.rights()
        } else {
            Rights::NONE
        }
    }

    /// Whether this grant allows everything that `other` allows.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let covers_scope = match (&self.scope, &other.scope) {
            (Scope::Cluster, _) => true,
            (_, Scope::Cluster) | (Scope::Namespace(_), Scope::Prefix(_)) => false,
            (Scope::Namespace(mine), Scope::Namespace(theirs)) => mine == theirs,
            (Scope::Prefix(mine), Scope::Namespace(theirs) | Scope::Prefix(theirs)) => {
                theirs.starts_with(mine.as_str())
            }
        };
        let covers_rights = self.role.rights() | other.role.rights() == self.role.rights();

        covers_scope && covers_rights
    }
}

/// Splits a list of grants as a user writes it, such as `billing:worker, hr:read`.
///
/// A namespace's name may contain any character, so a separator counts only after something that looks like a grant.
/// Stored grants are never split: that would give a key roles that it did not have.
#[must_use]
pub fn split_grants(text: &str) -> Vec<&str> {
    let is_separator = |c: char| c == ',' || c == ';' || c.is_whitespace();
    let mut grants = Vec::new();
    let mut rest = text;

    loop {
        // After a colon, a comma always ends a grant. Other separators do so only directly after a valid role.
        let ends_grant = |(at, separator): &(usize, &str)| {
            rest[..*at]
                .rsplit_once(':')
                .is_some_and(|(_, role)| *separator == "," || Role::parse(role).is_some())
        };
        let Some((at, _)) = rest.match_indices(is_separator).find(ends_grant) else {
            break;
        };
        grants.push(&rest[..at]);
        rest = rest[at..].trim_start_matches(is_separator);
    }

    // An empty text yields one empty grant, which then fails to parse.
    if !rest.is_empty() || grants.is_empty() {
        grants.push(rest);
    }
    grants
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (scope, role) = text
            .rsplit_once(':')
            .ok_or_else(|| format!("{text:?} is not NAMESPACE:ROLE, such as billing:worker"))?;
        let role = Role::parse(role).ok_or_else(|| {
            format!("{role:?} is not a role; the roles are read, worker, write and admin")
        })?;

        let scope = match scope {
            "" => {
                return Err(format!(
                    "{text:?} names no namespace; write *{text} for all of them"
                ));
            }
            CLUSTER | CLUSTER_IN_TEMPORAL => Scope::Cluster,
            name => match name.strip_suffix('*') {
                Some(prefix) if !prefix.contains('*') => Scope::Prefix(prefix.to_owned()),
                None if !name.contains('*') => Scope::Namespace(name.to_owned()),
                _ => {
                    return Err(format!(
                        "{name:?} may have one * at its end and none elsewhere"
                    ));
                }
            },
        };
        Ok(Self { scope, role })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.scope {
            Scope::Cluster => write!(f, "{CLUSTER}:{}", self.role),
            Scope::Namespace(name) => write!(f, "{name}:{}", self.role),
            Scope::Prefix(prefix) => write!(f, "{prefix}*:{}", self.role),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(text: &str) -> Grant {
        text.parse().unwrap()
    }

    #[test]
    fn a_grant_is_read_and_written() {
        for text in [
            "billing:worker",
            "team-a-*:write",
            "cluster:read",
            "*:admin",
            "with:colon:read",
        ] {
            assert_eq!(grant(text).to_string(), text);
        }
        assert_eq!(grant("temporal-system:admin"), grant("cluster:admin"));
        for wrong in [
            "billing",
            "billing:boss",
            ":read",
            "a*b:read",
            "**:read",
            "",
        ] {
            assert!(wrong.parse::<Grant>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_list_is_split_only_after_a_grant() {
        for text in [
            "a:worker,b:read",
            "a:worker, b:read",
            "a:worker b:read",
            "a:worker ; b:read,",
        ] {
            assert_eq!(split_grants(text), ["a:worker", "b:read"], "{text}");
        }
        for one in ["a,b:read", "my team:read", "with:colon:read", ""] {
            assert_eq!(split_grants(one), [one]);
        }
        assert_eq!(
            split_grants("a:wroker,b:read"),
            ["a:wroker", "b:read"],
            "so that the typo is reported"
        );
        let stored = grant("a:worker,b:read");
        assert_eq!(
            stored,
            Grant {
                scope: Scope::Namespace("a:worker,b".into()),
                role: Role::Read
            }
        );
    }

    #[test]
    fn a_grant_covers_only_narrower_grants() {
        assert!(grant("cluster:admin").covers(&grant("*:admin")));
        assert!(
            grant("team-*:write").covers(&grant("team-a:worker"))
                && grant("a*:read").covers(&grant("ab*:read"))
        );
        for (has, wants) in [
            ("*:admin", "cluster:read"),
            ("team-a:admin", "team-*:read"),
            ("team-a:read", "team-a:worker"),
            ("team-a:write", "team-a:admin"),
            ("ab*:read", "a*:read"),
        ] {
            assert!(!grant(has).covers(&grant(wants)), "{has} {wants}");
        }
    }
}
