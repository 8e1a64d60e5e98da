//! Handles by namespace, and in it by a key such as the operation.

use std::sync::Arc;

use super::{HandleCache, OTHER, Room};
use crate::namespace_registry::Registry;

/// How many namespaces have labels of their own, and how many have histograms of their own.
pub(super) const NAMESPACES: usize = 100;
pub(super) const NAMESPACES_TIMED: usize = 20;
/// The keys come from the code, and no family of metrics has as many.
const KEYS: usize = 256;

/// Temporal's namespace label for what is not counted by namespace.
pub(super) const ALL: &str = "all";

/// A bounded cache of handles for each namespace and key.
pub(super) struct ByNamespace<K, V> {
    namespaces: HandleCache<String, InNamespace<K, V>>,
    all: Arc<InNamespace<K, V>>,
    timed: Room,
}

/// The values of the label `namespace`.
pub(super) struct NamespaceLabel {
    pub(super) of_counters: String,
    /// The same if the namespace has histograms of its own, else [`OTHER`].
    pub(super) of_histograms: String,
}

struct InNamespace<K, V> {
    label: NamespaceLabel,
    handles: HandleCache<K, V>,
}

impl<K: Ord, V> InNamespace<K, V> {
    fn new(of_counters: &str, of_histograms: &str) -> Self {
        Self {
            label: NamespaceLabel {
                of_counters: of_counters.to_owned(),
                of_histograms: of_histograms.to_owned(),
            },
            handles: HandleCache::new(KEYS),
        }
    }
}

impl<K: Ord, V> Default for ByNamespace<K, V> {
    fn default() -> Self {
        Self {
            namespaces: HandleCache::new(NAMESPACES),
            all: Arc::new(InNamespace::new(ALL, ALL)),
            timed: Room::new(NAMESPACES_TIMED),
        }
    }
}

impl<K: Ord + Clone, V> ByNamespace<K, V> {
    /// The handles for a key in a namespace. `make` creates new ones.
    pub(super) fn get(
        &self,
        registry: &Registry,
        namespace_id: &str,
        key: &K,
        make: impl FnOnce(&NamespaceLabel) -> V,
    ) -> Arc<V> {
        let namespace = self.namespace(registry, namespace_id);
        namespace.handles.get(key, |_| make(&namespace.label))
    }

    fn namespace(&self, registry: &Registry, id: &str) -> Arc<InNamespace<K, V>> {
        if let Some(cached) = self.namespaces.cached(id) {
            return cached;
        }

        // An id that is not known is not cached: the command that registers a namespace is counted before its name is
        // known. Commands of the whole shard have no id.
        let Some(namespace) = registry.by_id(id) else {
            return Arc::clone(&self.all);
        };
        self.namespaces.get(id, |own| match own {
            Some(_) => InNamespace::new(&namespace.name, self.timed.own(&namespace.name)),
            None => InNamespace::new(OTHER, OTHER),
        })
    }
}
