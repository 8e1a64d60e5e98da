//! Copies a replica out of a damaged store into a new one. A replica that cannot be read whole keeps only its applied
//! position and is quarantined, so that its leader rebuilds it. Its log and its vote are not touched.

use std::ops::Range;

use bytes::Bytes;
use mainstay_storage::{StateBatch, StateStore, StateView, StorageError};

use crate::state::install;
use crate::state::machine::StateRange;

const BATCH_BYTES: usize = 4 << 20;

/// Copies a group from `old` into the store of `new`. Returns whether its rows were whole.
///
/// # Errors
/// If its applied position or its flags are damaged, or the new store cannot be written.
pub fn salvage(group: u32, old: &dyn StateView, new: &StateRange) -> Result<bool, StorageError> {
    copy(old, new.store.as_ref(), &install::keys_of(group))?;
    let position = old.get(&new.mark)?;
    match copy(old, new.store.as_ref(), &(new.from.clone()..new.to.clone())) {
        Err(StorageError::Corrupt(what)) => {
            let mut batch = StateBatch::new();
            batch.delete_range(new.from.clone(), new.to.clone());
            position.into_iter().for_each(|position| batch.put(new.mark.clone(), position));
            new.store.write(batch)?;
            install::store_quarantine(group, new, &format!("its rows were damaged: {what}")).map(|()| false)
        }
        copied => copied.map(|()| true),
    }
}

fn copy(old: &dyn StateView, new: &dyn StateStore, keys: &Range<Vec<u8>>) -> Result<(), StorageError> {
    let (mut batch, mut bytes, mut written) = (StateBatch::new(), 0, Ok(()));
    old.scan(&keys.start, &keys.end, &mut |key, value| {
        batch.put(key, Bytes::copy_from_slice(value));
        bytes += key.len() + value.len();
        if bytes >= BATCH_BYTES {
            bytes = 0;
            written = new.write(std::mem::replace(&mut batch, StateBatch::new()));
        }
        written.is_ok()
    })?;
    written.and_then(|()| new.write(batch))
}
