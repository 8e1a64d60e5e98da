//! Finds grants whose scope matches no namespace. They are valid, since the namespace may be created later, but more
//! often they are typos.

use std::time::Duration;

use mainstay_access::{Grant, Scope};
use mainstay_api::temporal::workflowservice::v1::ListNamespacesRequest;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;

use crate::client::Target;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds the listing if a server never ends it.
const PAGES_MAX: usize = 100;

/// The names of the namespaces in which the caller has a role; `None` if they cannot be listed.
pub async fn namespaces(target: &Target) -> Option<Vec<String>> {
    let mut client = WorkflowServiceClient::new(target.connect(Some(RESPONSE_TIMEOUT)).await.ok()?);

    let mut names = Vec::new();
    let mut request = ListNamespacesRequest::default();
    for _ in 0..PAGES_MAX {
        let page = client
            .list_namespaces(request.clone())
            .await
            .ok()?
            .into_inner();
        names.extend(
            page.namespaces
                .into_iter()
                .filter_map(|namespace| Some(namespace.namespace_info?.name)),
        );

        if page.next_page_token.is_empty() {
            return Some(names);
        }
        request.next_page_token = page.next_page_token;
    }
    None
}

/// A warning if a grant is for a name or a prefix that matches none of these namespaces.
pub fn warning(grant: &Grant, namespaces: &[String]) -> Option<String> {
    match &grant.scope {
        Scope::Namespace(name) if !namespaces.contains(name) => {
            let similar = namespaces
                .iter()
                .find(|known| known.eq_ignore_ascii_case(name.trim()));
            let hint = match similar {
                Some(similar) => format!("; did you mean {similar:?}?"),
                None if name.contains(',') => {
                    "; each namespace needs a grant of its own".to_owned()
                }
                None => String::new(),
            };
            Some(format!(
                "there is no namespace {name:?}, so the role {} there has no effect yet{hint}",
                grant.role
            ))
        }
        Scope::Prefix(prefix)
            if !prefix.is_empty() && !namespaces.iter().any(|name| name.starts_with(prefix)) =>
        {
            Some(format!(
                "no namespace begins with {prefix:?}, so the role {} there has no effect yet",
                grant.role
            ))
        }
        _ => None,
    }
}
