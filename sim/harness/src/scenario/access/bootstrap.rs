//! Bootstrap: creates the API keys of the run's own clients and workers, then enforces authentication.

use std::net::SocketAddr;
use std::time::Duration;

use mainstay_api::admin::EnforceAccessRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::client::{Bearer, CALL_TIMEOUT, Client, credentials, insist};

/// Time for requests without a key that are still in flight to arrive.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// Creates the keys and enforces authentication.
pub(super) async fn begin(addresses: &[SocketAddr]) {
    let client = Client::new(addresses, 0, "founder");
    let roles = [
        (Bearer::Operator, "cluster:admin"),
        (Bearer::Worker, "default:worker"),
    ];
    let mut keys = Vec::new();
    for (bearer, grant) in roles {
        let made = credentials::make_key(&client, &format!("{bearer:?}"), &[grant]).await;
        keys.push((bearer, made.key));
    }
    for (bearer, key) in keys {
        credentials::add(bearer, &key);
    }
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
