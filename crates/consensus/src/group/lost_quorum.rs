//! Whether a leader refuses requests because no majority answers it.
//!
//! Such a leader appends nothing, so its log shows no stall. Pings do not show it either: a node answers them before it
//! has opened its groups.

use std::sync::Mutex;
use std::time::Duration;

use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_runtime::{Instant, Runtime};

use crate::{Group, Machine};

/// How long a refusal counts as a lost quorum. It is longer than a caller waits between two retries. It must expire by
/// itself, since a node that is not ready gets no calls that could succeed.
const REFUSAL_TTL: Knob<Duration> = Knob::near(
    "consensus group lost quorum: remembered",
    Duration::from_secs(2),
);

/// When a proposal or a read was last refused for lack of a quorum.
pub(crate) struct LastRefusal<R: Runtime>(Mutex<Option<R::Instant>>);

impl<R: Runtime> LastRefusal<R> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Records a refusal at the current time.
    pub(crate) fn note(&self) {
        *lock(&self.0) = Some(R::Instant::now());
    }
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Whether this node has lately refused a request as the leader, because no majority answered it.
    #[must_use]
    pub fn has_lost_quorum(&self) -> bool {
        lock(&self.0.last_refusal.0).is_some_and(|at| at.elapsed() < REFUSAL_TTL.get())
    }
}
