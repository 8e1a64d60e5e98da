//! Limits and switches that single namespaces have instead of the server's.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use mainstay_base::NamespaceLimits;

use crate::Switches;

/// The settings of a namespace that has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamespaceSettings {
    /// Rate limit in calls per second, shared by the live nodes; 0 for no limit.
    pub rps: u32,
    /// The rate limit for descriptions of worker deployments.
    pub deployment_reads: u32,
    /// Whether workflows can be paused.
    pub workflow_pause: bool,
    /// The other features that can be switched.
    pub switches: Switches,
}

/// The namespaces that have their own settings, by name. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct NamespaceOverrides {
    settings: Arc<RwLock<BTreeMap<String, NamespaceSettings>>>,
    /// Their limits on sizes, which the node must have too.
    pub limits: NamespaceLimits,
}

impl NamespaceOverrides {
    /// A namespace's own settings. `None` if it has the server's.
    #[must_use]
    pub fn get(&self, namespace: &str) -> Option<NamespaceSettings> {
        self.settings
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(namespace)
            .copied()
    }

    /// Replaces all overrides. A namespace that is not in `all` gets the server's settings again.
    pub fn set(&self, all: BTreeMap<String, NamespaceSettings>) {
        *self
            .settings
            .write()
            .unwrap_or_else(PoisonError::into_inner) = all;
    }
}
