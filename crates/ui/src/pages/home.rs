//! The root: recent workflows of the default namespace, or of the first one that the user may see.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Redirect;
use mainstay_api::temporal::workflowservice::v1::ListNamespacesRequest;

use crate::Ui;
use crate::api::ask;
use crate::context::RequestContext;
use crate::link::Links;

const FIRST: &str = "default";

pub async fn home(State(ui): State<Arc<Ui>>, context: RequestContext) -> Redirect {
    let base = &ui.config.public_path;
    let may_see = |namespace: &str| context.lacks("ListWorkflowExecutions", namespace).is_none();
    let seen = if may_see(FIRST) {
        Some(FIRST.to_owned())
    } else {
        names(&ui).await.into_iter().find(|name| may_see(name))
    };
    match seen {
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

async fn names(ui: &Ui) -> Vec<String> {
    let listed = ask(ui
        .api
        .workflows()
        .list_namespaces(ListNamespacesRequest::default()))
    .await
    .unwrap_or_default();
    listed
        .namespaces
        .into_iter()
        .filter_map(|found| Some(found.namespace_info?.name))
        .collect()
}
