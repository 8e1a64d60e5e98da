//! Preemption points: places where a test build may put the calling thread to sleep.
//!
//! The operating system can take a thread's core away anywhere, but it rarely does so inside the short window of a race.
//! The stress test widens such windows by installing a hook that sometimes sleeps. A point stands before every lock
//! ([`crate::sync::lock`]) and before every poll of a task on tokio. In a release a point compiles to nothing.

#[cfg(feature = "simulation")]
static HOOK: std::sync::OnceLock<fn()> = std::sync::OnceLock::new();

/// Whether this build has preemption points. A release has none.
pub const IS_SUPPORTED: bool = cfg!(feature = "simulation");

/// Makes every point of this process call `hook`, which must not pass a point itself. Only the first hook takes effect.
#[cfg(feature = "simulation")]
pub fn install(hook: fn()) {
    HOOK.get_or_init(|| hook);
}

/// Does nothing, since this build has no preemption points.
#[cfg(not(feature = "simulation"))]
pub const fn install(_hook: fn()) {}

/// Whether a hook is installed.
#[cfg(feature = "simulation")]
#[inline]
#[must_use]
pub fn is_active() -> bool {
    HOOK.get().is_some()
}

/// Never, since this build has no preemption points.
#[cfg(not(feature = "simulation"))]
#[inline]
#[must_use]
pub const fn is_active() -> bool {
    false
}

/// Calls the hook, if one is installed.
#[inline]
pub fn point() {
    #[cfg(feature = "simulation")]
    if let Some(hook) = HOOK.get() {
        hook();
    }
}
