//! The gate plays a part of the cases. `cargo xtask test --long` and the nightly workflow play all.

pub fn is_long() -> bool {
    std::env::var_os("MAINSTAY_CLUSTER_LONG").is_some()
}

/// Every fourth in the gate, beginning with the first.
pub fn of<T>(all: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    all.into_iter().step_by(if is_long() { 1 } else { 4 })
}
