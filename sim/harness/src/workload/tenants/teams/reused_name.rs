//! A namespace of the first team is deleted, and its name is registered again for the second. No key of the first reaches the new
//! namespace, not even one that was being made during the deletion.

use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::admin::CreateKeyRequest;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use tonic::Code;

use super::super::life_cycle;
use super::team::current;
use super::workers::find;
use crate::client::namespace::{Namespace, once, retry, succeed};
use crate::client::{Bearer, credentials, passing};
use crate::conventions::teams::{PRIVATE, pause};
use crate::coverage;
use crate::oracle::teams::must;

const REUSED: &str = "team-reused";
const OWNER_GRANTS: [&str; 2] = ["team-reused:admin", "team-a:read"];
/// The old owner's admin key.
const OLD_OWNER: Bearer = Bearer::Intruder {
    name: REUSED,
    role: "admin",
};
/// Each of the old owner's keys in turn.
const OLD_KEY: Bearer = Bearer::Intruder {
    name: REUSED,
    role: "any",
};
const NEW_OWNER: Bearer = Bearer::Team {
    name: REUSED,
    role: "write",
};
/// How many clients of the old owner make keys during the deletion, and how many each makes at most.
const KEY_MAKERS: usize = 2;
const KEYS_EACH_MAX: usize = 25;

/// `operator`: the first team's namespace, with the key of a cluster admin.
pub(super) async fn work(operator: &Namespace) {
    let mut reused = operator.sibling(REUSED);
    reused.register().await;
    let by_name = api::DescribeNamespaceRequest {
        namespace: REUSED.into(),
        ..Default::default()
    };
    let described = succeed!(reused, stub.describe_namespace, by_name);
    let former_id = described.namespace_info.unwrap_or_default().id;

    // With a second grant the key outlives the namespace.
    let grants = &OWNER_GRANTS[..draw(1..3) as usize];
    let owner_key = credentials::make_key(&reused.client, REUSED, grants).await;
    credentials::add(OLD_OWNER, &owner_key.key);

    let making = (0..KEY_MAKERS).map(|maker| make_keys(reused.with_bearer(OLD_OWNER), maker));
    let deleting = async {
        SimRuntime::sleep(Duration::from_millis(draw(0..100))).await;
        life_cycle::begin_deletion(&reused, &former_id).await;
    };
    let (made, ()) = join(join_all(making), deleting).await;

    reused.former_id = Some(former_id);
    life_cycle::register_again(&reused).await;

    // A node that knows this key knows the new namespace, so the workflow cannot start in the former one.
    let new_key = credentials::make_key(&reused.client, "new-owner", &["team-reused:write"]).await;
    credentials::add(NEW_OWNER, &new_key.key);
    let new_owner = reused.with_bearer(NEW_OWNER);
    let run = new_owner.start(new_owner.start_request(PRIVATE)).await;

    for key in made.into_iter().flatten().chain([owner_key.key]) {
        credentials::add(OLD_KEY, &key);
        signal_until_denied(&reused.with_bearer(OLD_KEY)).await;
    }

    new_owner.terminate(&run).await;
    let events = new_owner.history(&run).await;
    let signal = find(&events, EventType::WorkflowExecutionSignaled);
    must(signal.is_none(), || {
        format!("a key of the deleted {REUSED} has sent {signal:?} in the new one")
    });
}

/// Makes keys until the old owner is denied. Returns the last one that it was given, which came closest to the deletion.
async fn make_keys(owner: Namespace, maker: usize) -> Option<String> {
    let mut last_key = None;
    for number in 0..KEYS_EACH_MAX {
        let request = CreateKeyRequest {
            name: format!("{REUSED}-late-{maker}-{number}"),
            grants: vec![format!("{REUSED}:write")],
            ..CreateKeyRequest::default()
        };
        match once!(owner, admin.create_key, request) {
            Ok(made) => last_key = Some(made.key),
            Err(status) if status.code() == Code::PermissionDenied => break,
            Err(status) if passing("create_key", &status) => {}
            Err(status) => owner.refused("create_key", &status),
        }
    }
    last_key
}

async fn signal_until_denied(intruder: &Namespace) {
    coverage::met("use-key-of-deleted-namespace");
    loop {
        let request = intruder.signal_request(&current(PRIVATE), "intrusion");
        match retry!(intruder, stub.signal_workflow_execution, request) {
            Err(status) if status.code() == Code::PermissionDenied => return,
            // A node that has not heard of the deletion takes the name for the former namespace, which has no such workflow.
            Err(status) if status.code() == Code::NotFound => pause().await,
            answer => must(false, || {
                format!("a signal with a key of the deleted {REUSED} answered {answer:?}")
            }),
        }
    }
}
