//! The gate plays a part of the cases. `cargo xtask test --long` and the nightly workflow play all.

use mainstay_sim::runner::seed_of;

pub fn is_long() -> bool {
    std::env::var_os("MAINSTAY_CLUSTER_LONG").is_some()
}

/// `cargo xtask test` names the commit.
pub fn seed_of_commit() -> u64 {
    seed_of(&std::env::var("MAINSTAY_SAMPLE_COMMIT").unwrap_or_default())
}

/// Every fourth in the gate, beginning with the first.
pub fn of<T>(all: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    all.into_iter().step_by(if is_long() { 1 } else { 4 })
}

/// One in so many in the gate. The commit chooses which, so that each case has its turn.
pub fn rotating<T>(all: impl IntoIterator<Item = T>, one_in: usize) -> impl Iterator<Item = T> {
    let step = if is_long() { 1 } else { one_in };
    let first = seed_of_commit() as usize % step;
    all.into_iter().skip(first).step_by(step)
}
