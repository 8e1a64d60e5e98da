//! Raft groups over seconds and minutes that nobody has to wait for.

mod commit_delay;
mod members;
mod old_copy;
mod quiescence;
mod reads;
mod rebuild;
mod slow_disks;
mod snapshot;
mod transfer;
