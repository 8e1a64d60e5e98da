//! The API keys of the run's own clients and workers. They stay valid to the end, so no call with one may be denied.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use mainstay_api::admin::{CreateKeyRequest, CreateKeyResponse};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;

use super::{CALL_TIMEOUT, Client, call, passing};
use crate::violation::{Invariant, violated};

/// Whose key a connection sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Bearer {
    /// Of clients and operators.
    Operator,
    /// Of workers, which may do nothing but work.
    Worker,
    /// Of a team, with one role in its namespace.
    Team {
        name: &'static str,
        role: &'static str,
    },
    /// The same key, for calls that may be denied.
    Intruder {
        name: &'static str,
        role: &'static str,
    },
    /// None: each request has its own.
    Nobody,
}

/// On a request whose caller judges a denial itself. Deprecated and disabled features refuse every key with PERMISSION_DENIED.
#[derive(Clone)]
pub(crate) struct MayBeDenied;

thread_local! {
    static KEYS: RefCell<BTreeMap<Bearer, HeaderValue>> = const { RefCell::new(BTreeMap::new()) };
}

/// Sets the key that a bearer's connections send from now on.
pub(crate) fn add(bearer: Bearer, key: &str) {
    let value = format!("Bearer {key}")
        .parse()
        .expect("a key is plain text");
    KEYS.with_borrow_mut(|keys| keys.insert(bearer.owner(), value));
}

/// Drops all keys.
pub(crate) fn forget() {
    KEYS.take();
}

/// Creates a key, retrying until it succeeds.
pub(crate) async fn make_key(client: &Client, name: &str, grants: &[&str]) -> CreateKeyResponse {
    let mut tries = 0;
    loop {
        // Another name each time: a key whose response was lost has taken the last one.
        tries += 1;
        let request = CreateKeyRequest {
            name: format!("{name}-{tries}"),
            grants: grants.iter().map(ToString::to_string).collect(),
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

impl Bearer {
    /// Under which its key is kept.
    fn owner(self) -> Self {
        match self {
            Self::Intruder { name, role } => Self::Team { name, role },
            bearer => bearer,
        }
    }

    /// Adds its key to a request, if there are keys in this run.
    pub(crate) fn sign(self, headers: &mut HeaderMap) {
        if let Some(key) = KEYS.with_borrow(|keys| keys.get(&self.owner()).cloned()) {
            headers.insert(AUTHORIZATION, key);
        }
    }

    /// Checks that the call was not denied. gRPC reports a denial in the headers of a response without a message.
    pub(crate) fn check(self, path: &str, response: &HeaderMap) {
        let is_denied = response
            .get("grpc-status")
            .is_some_and(|status| status == "7" || status == "16");
        let judges_itself = matches!(self, Self::Nobody | Self::Intruder { .. });
        if is_denied && !judges_itself {
            let said = response
                .get("grpc-message")
                .and_then(|said| said.to_str().ok())
                .unwrap_or_default();
            violated(
                Invariant::GoodKeysOpen,
                format!("{self:?} was denied {path}: {said}"),
            );
        }
    }
}
