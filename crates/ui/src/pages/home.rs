//! The root: recent workflows of the default namespace, or of the first one that the user may see.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Redirect;
use mainstay_api::temporal::workflowservice::v1::ListNamespacesRequest;

use crate::Ui;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::link::Links;

const DEFAULT_NAMESPACE: &str = "default";

/// Redirects to a list of workflows, or to the list of namespaces if the user may see none.
pub async fn home(State(ui): State<Arc<Ui>>, context: RequestContext) -> Redirect {
    let base = &ui.config.public_path;
    // `missing_role` is `None` if the user has the role that the method needs, or if no user is logged in.
    let may_see = |namespace: &str| {
        context
            .missing_role("ListWorkflowExecutions", namespace)
            .is_none()
    };
    let namespace = if may_see(DEFAULT_NAMESPACE) {
        Some(DEFAULT_NAMESPACE.to_owned())
    } else {
        namespace_names(&ui)
            .await
            .into_iter()
            .find(|name| may_see(name))
    };

    match namespace {
        Some(namespace) => Redirect::to(
            &Links {
                base,
                namespace: &namespace,
            }
            .workflows(""),
        ),
        None => Redirect::to(&format!("{base}/namespaces")),
    }
}

/// The first page of namespaces; empty if it cannot be read.
pub(super) async fn namespace_names(ui: &Ui) -> Vec<String> {
    let listed = with_timeout(
        ui.api
            .workflows()
            .list_namespaces(ListNamespacesRequest::default()),
    )
    .await
    .unwrap_or_default();
    listed
        .namespaces
        .into_iter()
        .filter_map(|namespace| Some(namespace.namespace_info?.name))
        .collect()
}
