//! An operation on a shard that meets an I/O error must fail too, or do exactly what it does without the error.
//!
//! An error that is taken for a missing row makes one replica diverge, or a tool drop what is sound. Injected disk
//! faults meet few of those places. So the operation is repeated on copies of the state, with one access failing each
//! time, and its result and writes are compared with those of an undisturbed try.

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_base::Prng;
use mainstay_base::sync::lock;
use mainstay_storage::{
    Scan, Scratch, StateBatch, StateStore, StateView, StorageError, Usage, Visit,
};

use crate::violation::{Invariant, ensure};

/// The most errors that are tried on one operation. If it has more accesses, the failing ones are drawn.
const ERRORS_MAX: u64 = 12;

/// What cannot be read or written.
pub(super) enum Defect {
    None,
    /// The access with this number.
    Access(u64),
    /// The row with this key, as in a damaged block.
    Row(Bytes),
}

/// A copy of a state with a defect. Clones are handles of the same copy.
#[derive(Clone)]
pub(super) struct DefectiveState(Arc<Shared>);

struct Shared {
    rows: Scratch,
    defect: Defect,
    /// The number of accesses so far.
    accesses: AtomicU64,
    /// The batches that were written, in order.
    written: Mutex<Vec<StateBatch>>,
}

impl DefectiveState {
    /// Copies a state, and gives the copy a defect.
    pub(super) fn over(state: &dyn StateStore, defect: Defect) -> Arc<Self> {
        let rows = Scratch::over(state.export().expect("a state in memory is exported"));
        Arc::new(Self(Arc::new(Shared {
            rows,
            defect,
            accesses: AtomicU64::new(0),
            written: Mutex::default(),
        })))
    }

    /// Counts an access, and returns the rows unless this is the access that fails.
    fn access(&self) -> Result<&Scratch, StorageError> {
        let number = self.0.accesses.fetch_add(1, Ordering::Relaxed);
        match self.0.defect {
            Defect::Access(failing) if failing == number => {
                Err(StorageError::Io("an injected error".into()))
            }
            _ => Ok(&self.0.rows),
        }
    }

    /// Fails if this is the key of the damaged row.
    fn verify(&self, key: &[u8]) -> Result<(), StorageError> {
        match &self.0.defect {
            Defect::Row(damaged) if damaged == key => {
                Err(StorageError::Corrupt("checksum mismatch".into()))
            }
            _ => Ok(()),
        }
    }

    /// Scans until the visitor stops or the damaged row is reached.
    fn read(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), StorageError> {
        let mut verified = Ok(());
        scan.of(self.access()?, &mut |key, value| {
            verified = self.verify(key);
            verified.is_ok() && visit(key, value)
        })?;
        verified
    }
}

impl StateView for DefectiveState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.verify(key)?;
        self.access()?.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.read(
            Scan {
                from,
                to,
                is_reverse: false,
            },
            visit,
        )
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.read(
            Scan {
                from,
                to,
                is_reverse: true,
            },
            visit,
        )
    }
}

impl StateStore for DefectiveState {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        let rows = self.access()?;
        lock(&self.0.written).push(batch.clone());
        rows.write(batch)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.access()?.flush()
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.access()?.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(self.clone())
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        self.0.rows.export()
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.0.rows.usage()
    }
}

/// What one try of an operation has returned and done.
struct Attempt<T> {
    result: Result<T, StorageError>,
    written: Vec<StateBatch>,
    accesses: u64,
}

/// Tries `operation` on copies of `state`, with an I/O error at one access each. `what` names it in messages.
///
/// A try that fails must have written a prefix of the batches of an undisturbed try. One that succeeds must have the
/// same result and the same writes.
pub(super) fn check<T: PartialEq + Debug>(
    what: &str,
    state: &dyn StateStore,
    prng: &mut Prng,
    operation: &dyn Fn(Arc<dyn StateStore>) -> Result<T, StorageError>,
) {
    let attempt = |defect| {
        let copy = DefectiveState::over(state, defect);
        let result = operation(copy.clone());
        let written = std::mem::take(&mut *lock(&copy.0.written));
        Attempt {
            result,
            written,
            accesses: copy.0.accesses.load(Ordering::Relaxed),
        }
    };

    let Attempt {
        result: usual,
        written: batches,
        accesses,
    } = attempt(Defect::None);
    ensure(usual.is_ok(), Invariant::IoErrorsAreReported, || {
        format!("{what} fails on a sound state: {usual:?}")
    });

    for turn in 0..accesses.min(ERRORS_MAX) {
        let failing = if accesses <= ERRORS_MAX {
            turn
        } else {
            prng.below(accesses)
        };
        let Attempt {
            result, written, ..
        } = attempt(Defect::Access(failing));

        let holds = if result.is_ok() {
            result == usual && written == batches
        } else {
            batches.starts_with(&written)
        };
        ensure(holds, Invariant::IoErrorsAreReported, || {
            format!(
                "{what} with an error at access {failing} of {accesses}: expected {usual:?} and the same rows, got {result:?}"
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use mainstay_storage::MemoryState;

    use super::*;

    #[test]
    #[should_panic(expected = "[io-errors-are-reported] a lenient read")]
    fn error_that_is_taken_for_a_missing_row_is_found() {
        let (state, mut batch, prng) =
            (MemoryState::default(), StateBatch::new(), &mut Prng::new(1));
        batch.put("key", "value");
        state.write(batch).expect("it is written");
        check("a strict read", &state, prng, &|state| state.get(b"key"));
        check("a lenient read", &state, prng, &|state| {
            Ok(state.get(b"key").unwrap_or_default())
        });
    }
}
