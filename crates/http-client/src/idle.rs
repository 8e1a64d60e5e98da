//! Bounds the origins that have idle connections. The library bounds only the connections of each.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The most origins that have idle connections at a time.
pub(crate) const ORIGINS: usize = 8;
/// From the start of a call until its connection is closed: longer than a call and two idle timeouts.
const CLOSED_AFTER: Duration = Duration::from_secs(20);

/// The origins that may have idle connections, each with the start of the last call to it.
#[derive(Debug, Default)]
pub(crate) struct KeptOrigins(Mutex<BTreeMap<String, Instant>>);

impl KeptOrigins {
    /// Whether the connection of a call that starts now may stay open after it.
    #[allow(
        clippy::disallowed_methods,
        reason = "real sockets close by the real clock"
    )]
    pub(crate) fn admit(&self, origin: &str) -> bool {
        let mut origins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        origins.retain(|_, last_call| now - *last_call < CLOSED_AFTER);

        let is_admitted = origins.len() < ORIGINS || origins.contains_key(origin);
        if is_admitted {
            origins.insert(origin.to_owned(), now);
        }
        is_admitted
    }
}
