//! The batch of events from which the outcome of an update was last read.
//!
//! One workflow task often completes the updates of many callers, as when an item reaches all readers of a stream. Their
//! outcomes are then in one batch, and its callers wake together. If each read and split the whole batch, the work would
//! grow with the square of their number.
//!
//! A node keeps one batch, which the limit of a transaction bounds. A stored batch never changes while its run exists.

use std::sync::{Arc, Mutex};

use mainstay_api::RawHistory;
use mainstay_base::RunId;
use mainstay_engine::EntityKey;

use crate::lock;

/// Where a batch of events is stored.
#[derive(PartialEq)]
pub(crate) struct BatchKey {
    pub(crate) entity: EntityKey,
    pub(crate) run: RunId,
    pub(crate) first_event_id: i64,
}

/// A cache of one batch.
#[derive(Default)]
pub(crate) struct LastOutcomeBatch {
    slot: Mutex<Slot>,
}

#[derive(Default)]
struct Slot {
    batch: Option<(BatchKey, Arc<RawHistory>)>,
    /// Rises with each [`LastOutcomeBatch::clear`], so that a read which began before is not kept.
    generation: u64,
}

impl LastOutcomeBatch {
    /// The cached batch if it has this key, or else the one that `read` returns.
    pub(crate) fn get_or_read<E>(
        &self,
        key: BatchKey,
        read: impl FnOnce() -> Result<RawHistory, E>,
    ) -> Result<Arc<RawHistory>, E> {
        let generation = {
            let slot = lock(&self.slot);
            if let Some((cached_key, batch)) = &slot.batch
                && *cached_key == key
            {
                return Ok(Arc::clone(batch));
            }
            slot.generation
        };

        let batch = Arc::new(read()?);

        let mut slot = lock(&self.slot);
        if slot.generation == generation && !batch.events.is_empty() {
            slot.batch = Some((key, Arc::clone(&batch)));
        }
        Ok(batch)
    }

    /// Forgets the batch. Call it when rows may be replaced: when a leadership ends, and when a run is deleted, since
    /// an import can bring its id back.
    pub(crate) fn clear(&self) {
        let mut slot = lock(&self.slot);
        slot.batch = None;
        slot.generation += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(first_event_id: i64) -> BatchKey {
        BatchKey {
            entity: EntityKey {
                namespace_id: "n".into(),
                workflow_id: "w".into(),
            },
            run: RunId::from_bytes([1; 16]),
            first_event_id,
        }
    }

    fn batch() -> RawHistory {
        RawHistory {
            events: vec!["event".into()],
        }
    }

    fn is_cached(cache: &LastOutcomeBatch, first_event_id: i64) -> bool {
        cache.get_or_read(key(first_event_id), || Err(())).is_ok()
    }

    #[test]
    fn callers_of_one_batch_share_one_read() {
        let cache = LastOutcomeBatch::default();
        let read = cache.get_or_read(key(4), || Ok::<_, ()>(batch()));

        assert_eq!(read, Ok(Arc::new(batch())));
        assert!(is_cached(&cache, 4));
        assert!(!is_cached(&cache, 9));
    }

    #[test]
    fn a_read_that_outlasts_a_leadership_is_not_kept() {
        let cache = LastOutcomeBatch::default();
        let read = cache.get_or_read(key(4), || {
            cache.clear();
            Ok::<_, ()>(batch())
        });

        assert!(read.is_ok());
        assert!(!is_cached(&cache, 4));
    }
}
