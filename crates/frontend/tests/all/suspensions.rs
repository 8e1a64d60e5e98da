//! What a team learns about a workflow that the server has set aside.

use mainstay_api::admin::{GetSuspensionsRequest, GetSuspensionsResponse, SetAsideWorkflow};

use crate::ask::{ADMIN, Who, ask, closed};
use crate::fake::Fake;

async fn set_aside(grant: &str, workflow_id: &str) -> Option<SetAsideWorkflow> {
    let node = Fake::new();
    let server = closed(&node);
    let who = Who::with(&[grant]);
    let request = GetSuspensionsRequest {
        namespace: "default".into(),
        workflow_id: workflow_id.into(),
    };

    let response: GetSuspensionsResponse = ask(&server, &who, ADMIN, "GetSuspensions", &request)
        .await
        .unwrap();
    response.set_aside
}

#[tokio::test]
async fn the_reason_needs_a_role_in_the_cluster() {
    assert_eq!(set_aside("default:read", "spared").await, None);

    let for_team = set_aside("default:admin", "struck").await.unwrap();
    assert_eq!((for_team.since_ns, for_team.reason.as_str()), (7, ""));

    let for_operator = set_aside("cluster:read", "struck").await.unwrap();
    assert_eq!(for_operator.reason, "a panic");
}
