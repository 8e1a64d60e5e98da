//! Permission-aware controls: a button whose action would be denied is disabled and names the role that it needs.

use mainstay_access::{Caller, Needs, Rights, methods};
use maud::{Markup, html};

use crate::context::RequestContext;

/// The services in which a method is looked up. No two of them have a method of the same name.
const SERVICES: [&str; 3] = ["WorkflowService", "OperatorService", "AdminService"];

/// The role that a user lacks for an action, as text: `needs the role write in billing`. `None` if it is allowed.
pub type MissingRole = Option<String>;

impl RequestContext {
    /// The role that the user lacks for a gRPC method. The namespace is empty for cluster-wide methods.
    ///
    /// This only decides how controls are drawn, and is `None` without a logged-in user. The API checks each call
    /// itself.
    pub fn missing_role(&self, method: &str, namespace: &str) -> MissingRole {
        let caller = self.caller.as_deref()?;
        let needs = SERVICES
            .iter()
            .find_map(|service| methods::needs(service, method))?;
        (!caller.allows(needs, namespace)).then(|| describe_needs(needs, namespace))
    }
}

/// What a method requires, as the text of a disabled button's tooltip.
fn describe_needs(needs: Needs, namespace: &str) -> String {
    let role = |rights: Rights| {
        rights
            .least_role()
            .map(|role| role.name())
            .unwrap_or_default()
    };

    match needs {
        Needs::Nothing | Needs::Credentials => "needs a login".into(),
        Needs::AnyRole => "needs a role".into(),
        Needs::Namespace(rights) => format!("needs the role {} in {namespace}", role(rights)),
        Needs::Cluster(rights) => format!("needs the role {} in the cluster", role(rights)),
    }
}

/// A note below disabled buttons. Phones and screen readers do not show a button's tooltip.
pub fn note(missing_roles: &[MissingRole]) -> Markup {
    let mut missing: Vec<&str> = missing_roles
        .iter()
        .filter_map(|missing_role| missing_role.as_deref())
        .collect();
    missing.sort_unstable();
    missing.dedup();

    html! {
        @if !missing.is_empty() { p.lack { "Disabled: " (missing.join(", or ")) "." } }
    }
}

/// A link styled as a button, or a disabled button if a role is missing.
pub fn button(missing_role: &MissingRole, href: &str, class: &str, label: &Markup) -> Markup {
    html! {
        @match missing_role {
            Some(missing_role) => button type="button" class=(class) disabled title=(missing_role) { (label) span.sr { ", " (missing_role) } },
            None => a class={ "button " (class) } href=(href) { (label) },
        }
    }
}

/// The user's roles, as shown beside the name.
pub fn roles(caller: &Caller) -> String {
    let grants: Vec<String> = caller.grants.iter().map(ToString::to_string).collect();
    if grants.is_empty() {
        "no role".into()
    } else {
        grants.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mainstay_access::CallerKind;

    use super::*;

    #[test]
    fn the_missing_role_is_named() {
        let grants = vec!["billing:read".parse().unwrap()];
        let caller = Caller {
            grants,
            ..Caller::admin(CallerKind::Key, "ada")
        };
        let ada = RequestContext {
            caller: Some(Arc::new(caller)),
            ..RequestContext::default()
        };
        assert_eq!(ada.missing_role("ListWorkflowExecutions", "billing"), None);
        let write = ada.missing_role("TerminateWorkflowExecution", "billing");
        assert_eq!(write.as_deref(), Some("needs the role write in billing"));
        assert_eq!(
            ada.missing_role("ChangeMember", "").as_deref(),
            Some("needs the role admin in the cluster")
        );
        assert_eq!(
            ada.missing_role("ListWorkflowExecutions", "other")
                .as_deref(),
            Some("needs the role read in other")
        );
        assert_eq!(
            RequestContext::default().missing_role("ChangeMember", ""),
            None,
            "nobody is asked"
        );
        let note = note(&[write.clone(), None, write]).into_string();
        assert_eq!(
            note,
            "<p class=\"lack\">Disabled: needs the role write in billing.</p>"
        );
    }
}
