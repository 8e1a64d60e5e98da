//! Counts the tries to copy one run, and says whether another one is due.
//!
//! Each reason for another try has its own count. With a common one, a run that was busy for long would have no try left for a
//! passing failure of the source, or to have its predecessor copied first.

use std::time::Duration;

use mainstay_base::Knob;

pub(crate) const READ_AGAIN_AFTER: Knob<Duration> = Knob::near(
    "migration: read a busy run again after",
    Duration::from_millis(500),
);
/// How many tries a run gets for each reason, even after the pass's deadline.
const TRIES_MIN: u32 = 4;

/// Why a try has not copied its run, although another one may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setback {
    /// The run was in a state that passes, as with a task at a worker.
    Busy,
    /// The source has failed to read it. Its answer does not tell damage from a passing failure of its database.
    FailedRead,
    /// The target still has an earlier run of the same workflow as open.
    OpenPredecessor,
}

/// The earlier tries to copy one run, by their setback.
#[derive(Clone, Copy, Default)]
pub(crate) struct Tries([u32; 3]);

impl Tries {
    /// Whether the run has a try left if the present one ends in `setback`.
    pub(crate) fn outlast(self, setback: Setback) -> bool {
        self.0[setback as usize] < TRIES_MIN - 1
    }

    /// The counts after the present try has ended in `setback`.
    pub(crate) fn after(mut self, setback: Setback) -> Self {
        let count = &mut self.0[setback as usize];
        *count = count.saturating_add(1);
        self
    }

    /// The counts with which the run's predecessor begins. It is read anew, but shares the tries for open predecessors, so that a
    /// chain of them ends.
    pub(crate) fn of_predecessor(self) -> Self {
        let shared = Setback::OpenPredecessor as usize;
        let mut tries = Self::default();
        tries.0[shared] = self.0[shared];
        tries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETBACKS: [Setback; 3] = [Setback::Busy, Setback::FailedRead, Setback::OpenPredecessor];

    #[test]
    fn each_setback_gets_four_tries_whatever_came_before() {
        for earlier in SETBACKS {
            let worn = (0..100).fold(Tries::default(), |tries, _| tries.after(earlier));
            assert!(!worn.outlast(earlier));

            for setback in SETBACKS.into_iter().filter(|other| *other != earlier) {
                let mut tries = worn;
                let mut made = 1;
                while tries.outlast(setback) {
                    tries = tries.after(setback);
                    made += 1;
                }
                assert_eq!(made, 4, "{setback:?} after {earlier:?}");
            }
        }
    }

    #[test]
    fn a_predecessor_is_read_anew_but_a_chain_of_them_ends() {
        let mut tries = Tries::default();
        for setback in SETBACKS.repeat(3) {
            tries = tries.after(setback);
        }

        let have_tries_left = SETBACKS.map(|setback| tries.of_predecessor().outlast(setback));
        assert_eq!(have_tries_left, [true, true, false]);
    }
}
