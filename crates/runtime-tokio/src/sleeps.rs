//! Random sleeps at the preemption points of a test build, which the stress test turns on.
//!
//! A sleep blocks its thread, just as the loss of its core would. Locks pass a point by themselves. Channels need none of
//! their own: whatever a channel, a timer or a socket wakes is a task, and [`preemptible`] puts a point before its poll.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use mainstay_base::{Prng, preemption};

/// With the value N, one preemption point in N sleeps.
const VARIABLE: &str = "MAINSTAY_TEST_SLEEP_ONE_IN";
const SHORTEST_SLEEP: Duration = Duration::from_micros(50);
/// The longest sleep is thus 51 ms: longer than several commits, and far shorter than an election timeout.
const MAX_DOUBLINGS: u64 = 10;

static ONE_IN: OnceLock<NonZeroU64> = OnceLock::new();

thread_local! {
    static PRNG: RefCell<Prng> = RefCell::new(Prng::new(
        RandomState::new().hash_one(thread::current().id()).into(),
    ));
}

/// Turns the sleeps on if the environment asks for them, and returns N if one point in N sleeps from now on. A release
/// does not read the variable.
///
/// # Errors
/// If the variable is not a positive whole number.
pub fn enable_sleeps_from_environment() -> Result<Option<NonZeroU64>, String> {
    if !preemption::IS_SUPPORTED {
        return Ok(None);
    }
    let Some(value) = std::env::var_os(VARIABLE).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };

    let value = value.to_string_lossy();
    let one_in: NonZeroU64 = value
        .parse()
        .map_err(|_| format!("{VARIABLE} must be a whole number above 0, got {value:?}"))?;

    let one_in = *ONE_IN.get_or_init(|| one_in);
    preemption::install(sleep_sometimes);
    Ok(Some(one_in))
}

/// The same task with a preemption point before each poll, if the sleeps are on.
pub(crate) fn preemptible<T: 'static>(
    mut task: Pin<Box<dyn Future<Output = T> + Send>>,
) -> Pin<Box<dyn Future<Output = T> + Send>> {
    if !preemption::is_active() {
        return task;
    }

    Box::pin(poll_fn(move |context| {
        preemption::point();
        task.as_mut().poll(context)
    }))
}

/// Runs at every preemption point, and sleeps at one in N.
fn sleep_sometimes() {
    let Some(one_in) = ONE_IN.get() else {
        return;
    };

    // A destructor may take a lock while its thread ends, and then the generator can be gone.
    let drawn = PRNG.try_with(|prng| draw_sleep(&mut prng.borrow_mut(), *one_in));
    if let Ok(Some(duration)) = drawn {
        thread::sleep(duration);
    }
}

/// Decides whether this point sleeps, and for how long. The durations are log-uniform, because the window of a race
/// may have any order of magnitude.
fn draw_sleep(prng: &mut Prng, one_in: NonZeroU64) -> Option<Duration> {
    if prng.below(one_in.get()) != 0 {
        return None;
    }

    let doublings = prng.below(MAX_DOUBLINGS + 1);
    Some(SHORTEST_SLEEP * (1_u32 << doublings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_point_in_n_sleeps_for_microseconds_to_milliseconds() {
        let mut prng = Prng::new(1);
        let one_in = NonZeroU64::new(100).expect("is not zero");

        let sleeps: Vec<Duration> = (0..100_000)
            .filter_map(|_| draw_sleep(&mut prng, one_in))
            .collect();

        assert!((850..1_150).contains(&sleeps.len()), "{}", sleeps.len());
        assert_eq!(sleeps.iter().min(), Some(&SHORTEST_SLEEP));
        assert_eq!(sleeps.iter().max(), Some(&Duration::from_micros(51_200)));
    }
}
