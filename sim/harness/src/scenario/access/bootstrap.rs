//! Bootstrap: creates the API keys of the run's own clients and workers, then enforces authentication.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use mainstay_api::admin::{CreateKeyRequest, CreateKeyResponse, EnforceAccessRequest};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::client::{Bearer, CALL_TIMEOUT, Client, call, credentials, insist, passing};

/// Time for requests without a key that are still in flight to arrive.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// Creates a key, retrying until it succeeds.
pub(super) async fn make_key(client: &Client, name: &str, grant: &str) -> CreateKeyResponse {
    let mut tries = 0;
    loop {
        // Another name each time: a key whose response was lost has taken the last one.
        tries += 1;
        let (name, grants) = (format!("{name}-{tries}"), vec![grant.into()]);
        let request = CreateKeyRequest {
            name,
            grants,
            ..CreateKeyRequest::default()
        };
        let mut admin = client.admin.clone();
        match call(CALL_TIMEOUT, request, |request| async move {
            admin.create_key(request).await
        })
        .await
        {
            Ok(made) => return made,
            Err(status) => assert!(passing("create_key", &status), "no key: {status:?}"),
        }
        SimRuntime::sleep(Duration::from_millis(100)).await;
    }
}

/// Creates the keys and enforces authentication.
pub(super) async fn begin(addresses: &[SocketAddr]) {
    let client = Client::new(addresses, 0, "founder");
    let roles = [
        (Bearer::Operator, "cluster:admin"),
        (Bearer::Worker, "default:worker"),
    ];
    let mut keys = BTreeMap::new();
    for (bearer, grant) in roles {
        let made = make_key(&client, &format!("{bearer:?}"), grant).await;
        keys.insert(
            bearer,
            format!("Bearer {}", made.key)
                .parse()
                .expect("a key is plain text"),
        );
    }
    credentials::install(keys);
    SimRuntime::sleep(DRAIN_TIME).await;
    for dry_run in [true, false] {
        let enforce = EnforceAccessRequest {
            enforce: true,
            dry_run,
        };
        let enforced = insist!(client.admin, CALL_TIMEOUT, enforce_access, enforce);
        enforced
            .unwrap_or_else(|status| panic!("the operator would not be locked out: {status:?}"));
    }
    trace::event("credentials are asked for");
}
