//! Raft groups over seconds and minutes that nobody has to wait for.

mod old_copy;
mod quiescence;
mod slow_disks;
mod snapshot;
mod transfer;
