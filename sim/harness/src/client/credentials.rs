//! The API keys of the run's own clients and workers. They stay valid to the end, so no call with one may be denied.

use std::cell::RefCell;
use std::collections::BTreeMap;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};

use crate::violation::{Invariant, violated};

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

/// On a request whose caller judges a denial itself. Deprecated and disabled features refuse every key with PERMISSION_DENIED.
#[derive(Clone)]
pub(crate) struct MayBeDenied;

thread_local! {
    static KEYS: RefCell<BTreeMap<Bearer, HeaderValue>> = const { RefCell::new(BTreeMap::new()) };
}

/// Sets the keys that all connections of this run send from now on.
pub(crate) fn install(keys: BTreeMap<Bearer, HeaderValue>) {
    KEYS.set(keys);
}

impl Bearer {
    /// Adds its key to a request, if there are keys in this run.
    pub(crate) fn sign(self, headers: &mut HeaderMap) {
        if let Some(key) = KEYS.with_borrow(|keys| keys.get(&self).cloned()) {
            headers.insert(AUTHORIZATION, key);
        }
    }

    /// Checks that the call was not denied. gRPC reports a denial in the headers of a response without a message.
    pub(crate) fn check(self, path: &str, response: &HeaderMap) {
        let is_denied = response
            .get("grpc-status")
            .is_some_and(|status| status == "7" || status == "16");
        if is_denied && self != Self::Nobody {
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
