//! A node's copy of the cluster's endpoints.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use mainstay_api::record::NexusEndpointRecord;

use crate::address::{self, Origin};
use crate::settings::Settings;
use crate::token::SigningKey;

/// An endpoint as it was when it was looked up.
pub type Endpoint = Arc<NexusEndpointRecord>;

/// All endpoints, and the key of completion tokens.
#[derive(Clone, Default)]
pub struct Endpoints {
    by_id: BTreeMap<String, Endpoint>,
    by_name: BTreeMap<String, Endpoint>,
    /// How many external endpoints have each origin.
    origins: BTreeMap<Origin, usize>,
    /// Signs completion tokens.
    pub key: SigningKey,
}

impl Endpoints {
    /// Whether one of them is at another server.
    #[must_use]
    pub fn has_external(&self) -> bool {
        !self.origins.is_empty()
    }

    /// Adds or replaces one.
    pub fn put(&mut self, record: NexusEndpointRecord) {
        self.remove(&record.id);
        if let Some(origin) = Origin::of(&record.url) {
            *self.origins.entry(origin).or_default() += 1;
        }
        let endpoint = Arc::new(record);
        self.by_name
            .insert(endpoint.name.clone(), Arc::clone(&endpoint));
        self.by_id.insert(endpoint.id.clone(), endpoint);
    }

    /// Removes one, if it is there.
    pub fn remove(&mut self, id: &str) {
        let Some(removed) = self.by_id.remove(id) else {
            return;
        };
        self.by_name.remove(&removed.name);
        if let Some(origin) = Origin::of(&removed.url)
            && let Some(count) = self.origins.remove(&origin).filter(|count| *count > 1)
        {
            self.origins.insert(origin, count - 1);
        }
    }

    #[must_use]
    pub fn by_id(&self, id: &str) -> Option<&Endpoint> {
        self.by_id.get(id)
    }

    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<&Endpoint> {
        self.by_name.get(name)
    }

    /// Those from an id on, in the order of their ids.
    pub fn from(&self, id: &str) -> impl Iterator<Item = &Endpoint> {
        self.by_id
            .range::<str, _>((Bound::Included(id), Bound::Unbounded))
            .map(|(_, endpoint)| endpoint)
    }

    /// Checks the URL of a callback.
    ///
    /// # Errors
    /// Temporal's text.
    pub fn check_callback(&self, url: &str, settings: &Settings) -> Result<(), String> {
        address::check_callback(url, &settings.allowed_addresses, |origin| {
            self.origins.contains_key(origin)
        })
    }
}

/// Whether a namespace may call an endpoint.
#[must_use]
pub fn allows(endpoint: &NexusEndpointRecord, namespace_id: &str) -> bool {
    endpoint
        .callers
        .as_ref()
        .is_none_or(|callers| callers.namespace_ids.iter().any(|id| id == namespace_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_origins_go_with_their_endpoints() {
        let external = |id: &str, name: &str, url: &str| NexusEndpointRecord {
            id: id.into(),
            name: name.into(),
            url: url.into(),
            ..Default::default()
        };
        let mut all = Endpoints::default();
        let may_call = |all: &Endpoints| {
            all.check_callback("http://b/cb", &Settings::default())
                .is_ok()
        };
        all.put(external("1", "old", "http://b/1"));
        all.put(external("2", "other", "http://b:80/2"));
        all.put(external("1", "new", "http://c/"));
        assert!(all.by_name("old").is_none() && all.by_name("new").is_some() && may_call(&all));
        all.remove("2");
        assert!(!may_call(&all) && all.from("").count() == 1);
    }
}
