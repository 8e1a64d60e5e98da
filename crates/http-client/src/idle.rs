//! Bounds the origins that have idle connections. The library bounds only the connections of each.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

pub(crate) const ORIGINS: usize = 8;
/// From the start of a call until its connection is closed: longer than a call and two idle timeouts.
const CLOSED_AFTER: Duration = Duration::from_secs(20);

/// With the start of the last call to each.
#[derive(Debug, Default)]
pub(crate) struct KeptOrigins(Mutex<BTreeMap<String, Instant>>);

impl KeptOrigins {
    /// Whether the connection of a call that starts now may stay open after it.
    #[allow(
        clippy::disallowed_methods,
        reason = "real sockets close by the real clock"
    )]
    pub(crate) fn admit(&self, origin: &str) -> bool {
        let (mut kept, now) = (
            self.0.lock().unwrap_or_else(PoisonError::into_inner),
            Instant::now(),
        );
        kept.retain(|_, last| now - *last < CLOSED_AFTER);
        let is_kept = kept.len() < ORIGINS || kept.contains_key(origin);
        kept.extend(is_kept.then(|| (origin.to_owned(), now)));
        is_kept
    }
}
