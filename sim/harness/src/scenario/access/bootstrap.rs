//! The keys of the run's own clients and workers. They are good to the end, so no call that has one may be denied.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use mainstay_api::admin::{CreateKeyRequest, CreateKeyResponse, EnforceAccessRequest};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::client::{CALL_TIMEOUT, Client, call, insist, passing};
use crate::violation::{Invariant, violated};

/// What a packet may take that was sent before the cluster asked for keys.
const STRAGGLERS: Duration = Duration::from_secs(2);

/// Whose key a connection sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Bearer {
    /// Of clients and operators.
    Operator,
    /// Of workers, which may do nothing but work.
    Worker,
    /// None: each request has its own.
    Nobody,
}

thread_local! {
    static KEYS: RefCell<BTreeMap<Bearer, HeaderValue>> = const { RefCell::new(BTreeMap::new()) };
}

pub(super) fn forget() {
    KEYS.set(BTreeMap::new());
}

impl Bearer {
    /// Adds its key to a request, if there are keys in this run.
    pub(crate) fn sign(self, headers: &mut HeaderMap) {
        if let Some(key) = KEYS.with_borrow(|keys| keys.get(&self).cloned()) {
            headers.insert(AUTHORIZATION, key);
        }
    }

    /// Sees that what it sent was not denied. gRPC tells so in the head of an answer without a message.
    pub(crate) fn check(self, path: &str, answer: &HeaderMap) {
        let is_denied = answer.get("grpc-status").is_some_and(|status| status == "7" || status == "16");
        if is_denied && self != Self::Nobody {
            let said = answer.get("grpc-message").and_then(|said| said.to_str().ok()).unwrap_or_default();
            violated(Invariant::GoodKeysOpen, format!("{self:?} was denied {path}: {said}"));
        }
    }
}

/// Makes a key, however long that takes.
pub(super) async fn make_key(client: &Client, name: &str, grant: &str) -> CreateKeyResponse {
    let mut tries = 0;
    loop {
        // Another name each time: a key whose answer was lost has the last one.
        tries += 1;
        let (name, grants) = (format!("{name}-{tries}"), vec![grant.into()]);
        let request = CreateKeyRequest { name, grants, ..CreateKeyRequest::default() };
        let mut admin = client.admin.clone();
        match call(CALL_TIMEOUT, request, |request| async move { admin.create_key(request).await }).await {
            Ok(made) => return made,
            Err(status) => assert!(passing("create_key", &status), "no key: {status:?}"),
        }
        SimRuntime::sleep(Duration::from_millis(100)).await;
    }
}

/// Makes the keys, and has the cluster ask for some.
pub(super) async fn begin(addresses: &[SocketAddr]) {
    let client = Client::new(addresses, 0, "founder");
    let roles = [(Bearer::Operator, "cluster:admin"), (Bearer::Worker, "default:worker")];
    let mut keys = BTreeMap::new();
    for (bearer, grant) in roles {
        let made = make_key(&client, &format!("{bearer:?}"), grant).await;
        keys.insert(bearer, format!("Bearer {}", made.key).parse().expect("a key is plain text"));
    }
    KEYS.set(keys);
    SimRuntime::sleep(STRAGGLERS).await;
    let enforce = EnforceAccessRequest { enforce: true, dry_run: false };
    let enforced = insist!(client.admin, CALL_TIMEOUT, enforce_access, enforce);
    enforced.unwrap_or_else(|status| panic!("the operator would not be locked out: {status:?}"));
    trace::event("credentials are asked for");
}
