//! The vocabulary every other crate shares: time as integers, seeded randomness, ids, hash slots, limits.
//!
//! No clock and no I/O live here: a `Timestamp` is always something that the caller was given. Keep it small.

pub mod backoff;
pub mod certificate;
pub mod entity_kind;
pub mod escape;
pub mod failpoint;
pub mod features;
pub mod id;
pub mod knob;
pub mod limits;
pub mod live;
pub mod mark;
pub mod preemption;
pub mod prng;
pub mod reason;
pub mod seal;
pub mod slot;
pub mod sync;
pub mod text;
pub mod time;
pub mod wildcard;

pub use backoff::Backoff;
pub use certificate::Certificate;
pub use entity_kind::EntityKind;
pub use failpoint::Failpoint;
pub use id::RunId;
pub use knob::Knob;
pub use limits::{Limits, NamespaceLimits, RunLimits};
pub use live::Live;
pub use prng::Prng;
pub use reason::Reason;
pub use slot::{SLOT_COUNT, Slot};
pub use time::{Duration, Timestamp};
