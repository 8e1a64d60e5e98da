//! Tracks anonymous calls while authentication is optional, to show which clients enforcement would lock out.

use std::net::IpAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use mainstay_base::time::NANOS_PER_DAY;
use mainstay_base::{Duration, Timestamp};
use mainstay_node::metrics::HandleCache;

/// Bounds on tracked addresses, and on namespaces per address.
const ADDRESSES: usize = 1_000;
const NAMESPACES: usize = 100;
/// Clients that last called longer ago are not reported.
const REPORT_WINDOW: Duration = Duration::from_nanos(NANOS_PER_DAY);

/// Calls by address and namespace.
pub(crate) struct AnonymousCalls(HandleCache<Option<IpAddr>, HandleCache<String, Tally>>);

#[derive(Default)]
struct Tally {
    calls: AtomicU64,
    /// When the last call came, in nanoseconds of the wall clock.
    last: AtomicI64,
}

impl Default for AnonymousCalls {
    fn default() -> Self {
        Self(HandleCache::new(ADDRESSES))
    }
}

impl AnonymousCalls {
    /// Records an anonymous call from `address` that named `namespace`, which may be empty.
    pub(super) fn count(&self, address: Option<IpAddr>, namespace: &str, now: Timestamp) {
        let namespaces = self.0.get(&address, |_| HandleCache::new(NAMESPACES));
        let tally = namespaces.get(namespace, |_| Tally::default());
        tally.calls.fetch_add(1, Relaxed);
        tally.last.store(now.as_nanos(), Relaxed);
    }

    /// One sentence for each address and namespace with calls in the last day.
    pub(crate) fn describe(&self, now: Timestamp) -> Vec<String> {
        let mut sentences = Vec::new();
        for (address, namespaces) in self.0.all() {
            for (namespace, tally) in namespaces.all() {
                let ago = now - Timestamp::from_nanos(tally.last.load(Relaxed));
                if ago < REPORT_WINDOW {
                    let calls = tally.calls.load(Relaxed);
                    sentences.push(sentence(address, &namespace, calls, ago));
                }
            }
        }
        sentences
    }
}

/// Describes one client's anonymous calls in a namespace, the last of which was `ago`.
fn sentence(address: Option<IpAddr>, namespace: &str, calls: u64, ago: Duration) -> String {
    let who = address.map_or_else(
        || "A client at an unknown address".to_owned(),
        |address| address.to_string(),
    );
    let target = if namespace.is_empty() {
        String::new()
    } else {
        format!(" in namespace {namespace}")
    };
    let calls = if calls == 1 {
        "1 call".to_owned()
    } else {
        format!("{calls} calls")
    };

    let minutes = ago.as_nanos().max(0) / Duration::from_secs(60).as_nanos();
    let last = match minutes {
        0 => "just now".to_owned(),
        1 => "a minute ago".to_owned(),
        2..=119 => format!("{minutes} minutes ago"),
        _ => format!("{} hours ago", minutes / 60),
    };

    format!("{who} made {calls}{target} without credentials, the last {last}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_clients_of_the_last_day_are_reported() {
        let anonymous = AnonymousCalls::default();
        let at = |minutes: i64| Timestamp::from_parts(1_000_000 + minutes * 60, 0);
        let address = Some("10.0.0.7".parse().unwrap());
        anonymous.count(address, "billing", at(0));
        anonymous.count(address, "billing", at(5));
        anonymous.count(None, "", at(200));
        assert_eq!(
            anonymous.describe(at(200)),
            [
                "A client at an unknown address made 1 call without credentials, the last just now.",
                "10.0.0.7 made 2 calls in namespace billing without credentials, the last 3 hours ago.",
            ]
        );
        assert_eq!(anonymous.describe(at(5 + 24 * 60)).len(), 1);
    }
}
