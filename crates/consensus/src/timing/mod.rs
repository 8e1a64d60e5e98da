//! What happens by the clock, for all groups of a node at once: heartbeats, elections, and the quiescence of idle
//! groups.

pub(crate) mod elections;
pub(crate) mod quiescence;
pub(crate) mod router;

use mainstay_runtime::Runtime;

use crate::peer::Peers;
use router::Router;

/// Starts the tasks that all groups of a node share, unless they run already.
pub(crate) fn start<R: Runtime>(peers: &Peers<R>) {
    if Router::of(peers).starts_timers() {
        R::spawn_supervised("peer relay", crate::peer::relay::run(peers.downgrade()));
        R::spawn_supervised("quiescence", quiescence::run(peers.downgrade()));
        R::spawn_supervised("elections", elections::run(peers.downgrade()));
    }
}
