//! A bounded cache of metric handles, by their label values.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

/// The label value for everything beyond the bound.
pub const OTHER: &str = "__other__";

/// Caches the metric handles of each key. It never evicts: once it is full, all further keys share one set of handles.
pub struct HandleCache<K, V> {
    handles: RwLock<BTreeMap<K, Arc<V>>>,
    /// The handles that all keys beyond the capacity share.
    other: OnceLock<Arc<V>>,
    capacity: usize,
}

impl<K: Ord, V> HandleCache<K, V> {
    /// A cache in which so many keys get handles of their own.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self {
            handles: RwLock::default(),
            other: OnceLock::new(),
            capacity,
        }
    }

    /// The handles of a key. `make` creates those of a new key. If the cache is full, it is called once with `None`, to
    /// create the shared handles.
    pub fn get<Q>(&self, key: &Q, make: impl FnOnce(Option<&Q>) -> V) -> Arc<V>
    where
        K: Borrow<Q>,
        Q: Ord + ToOwned<Owned = K> + ?Sized,
    {
        match self.find_or_add(key, make) {
            Ok(own) => own,
            Err(make) => Arc::clone(self.other.get_or_init(|| Arc::new(make(None)))),
        }
    }

    /// Like [`Self::get`], but returns `None` in place of the shared handles.
    pub(super) fn own(&self, key: &K, make: impl FnOnce() -> V) -> Option<Arc<V>>
    where
        K: Clone,
    {
        self.find_or_add(key, |_: Option<&K>| make()).ok()
    }

    /// The handles of a key, if it has its own already.
    pub(super) fn cached<Q>(&self, key: &Q) -> Option<Arc<V>>
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized,
    {
        let handles = self.handles.read().unwrap_or_else(PoisonError::into_inner);
        handles.get(key).cloned()
    }

    /// The key's own handles. If the cache is full and has none, `make` comes back unused.
    fn find_or_add<Q, F>(&self, key: &Q, make: F) -> Result<Arc<V>, F>
    where
        K: Borrow<Q>,
        Q: Ord + ToOwned<Owned = K> + ?Sized,
        F: FnOnce(Option<&Q>) -> V,
    {
        let handles = self.handles.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = handles.get(key) {
            return Ok(Arc::clone(cached));
        }
        // A full cache stays full, so its callers need not wait for each other at the write lock.
        if handles.len() >= self.capacity {
            return Err(make);
        }
        drop(handles);

        // Another thread may have added a key between the two locks.
        let mut handles = self.handles.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = handles.get(key) {
            return Ok(Arc::clone(cached));
        }
        if handles.len() >= self.capacity {
            return Err(make);
        }

        let new = Arc::new(make(Some(key)));
        handles.insert(key.to_owned(), Arc::clone(&new));
        Ok(new)
    }

    /// All keys that have handles of their own, with those handles.
    pub fn all(&self) -> Vec<(K, Arc<V>)>
    where
        K: Clone,
    {
        let handles = self.handles.read().unwrap_or_else(PoisonError::into_inner);
        handles
            .iter()
            .map(|(key, value)| (key.clone(), Arc::clone(value)))
            .collect()
    }
}

/// Gives the first few sets of label values histograms of their own. A histogram has twenty lines where a counter has
/// one, and a scrape must stay short, so there is room for fewer histograms than counters.
#[derive(Debug)]
pub struct Room {
    taken: AtomicUsize,
    capacity: usize,
}

impl Room {
    /// Room for the histograms of so many sets of label values.
    #[must_use]
    pub const fn new(capacity: usize) -> Self {
        Self {
            taken: AtomicUsize::new(0),
            capacity,
        }
    }

    /// Takes a place, and returns the label value for the histograms: `value` if a place was left, else [`OTHER`]. Every
    /// call takes one, so call it only once for a value.
    pub fn own<'a>(&self, value: &'a str) -> &'a str {
        if self.taken.fetch_add(1, Ordering::Relaxed) < self.capacity {
            value
        } else {
            OTHER
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_are_made_once_and_bounded() {
        let cached: HandleCache<String, String> = HandleCache::new(2);
        let get = |key: &str| cached.get(key, |key| key.unwrap_or(OTHER).to_owned());
        assert!(Arc::ptr_eq(&get("a"), &get("a")));
        assert_eq!(
            [get("b"), get("c"), get("d"), get("a")].map(|v| v.to_string()),
            ["b", OTHER, OTHER, "a"]
        );
        assert_eq!(cached.all().len(), 2);
    }

    #[test]
    fn the_first_have_histograms() {
        let room = Room::new(2);
        assert_eq!(
            ["a", "b", "c", "d"].map(|value| room.own(value)),
            ["a", "b", OTHER, OTHER]
        );
    }
}
