//! A node's copy of the cluster's endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use mainstay_api::record::NexusEndpointRecord;

use crate::address::{self, EndpointsAtOrigin, Origin};
use crate::settings::Settings;
use crate::token::SigningKey;

/// An endpoint as it was when it was looked up.
pub type Endpoint = Arc<NexusEndpointRecord>;

/// All endpoints, and the key of completion tokens.
#[derive(Clone, Default, PartialEq)]
pub struct Endpoints {
    by_id: BTreeMap<String, Endpoint>,
    by_name: BTreeMap<String, Endpoint>,
    /// The IDs of the external endpoints at each origin.
    origins: BTreeMap<Origin, BTreeSet<String>>,
    /// Signs completion tokens.
    pub key: SigningKey,
}

impl Endpoints {
    /// Whether any endpoint leads to another server.
    #[must_use]
    pub fn has_external(&self) -> bool {
        !self.origins.is_empty()
    }

    /// Adds an endpoint, or replaces the one with its id.
    pub fn put(&mut self, record: NexusEndpointRecord) {
        self.remove(&record.id);
        if let Some(origin) = Origin::of(&record.url) {
            self.origins
                .entry(origin)
                .or_default()
                .insert(record.id.clone());
        }

        let endpoint = Arc::new(record);
        self.by_name
            .insert(endpoint.name.clone(), Arc::clone(&endpoint));
        self.by_id.insert(endpoint.id.clone(), endpoint);
    }

    /// Removes the endpoint with this id, if there is one.
    pub fn remove(&mut self, id: &str) {
        let Some(removed) = self.by_id.remove(id) else {
            return;
        };
        self.by_name.remove(&removed.name);

        if let Some(origin) = Origin::of(&removed.url)
            && let Some(ids) = self.origins.get_mut(&origin)
        {
            ids.remove(id);
            if ids.is_empty() {
                self.origins.remove(&origin);
            }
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

    /// The endpoints from this id on, in the order of their ids.
    pub fn from(&self, id: &str) -> impl Iterator<Item = &Endpoint> {
        self.by_id
            .range::<str, _>((Bound::Included(id), Bound::Unbounded))
            .map(|(_, endpoint)| endpoint)
    }

    /// The endpoint that an operation's calls go to. If its endpoint was deleted, a new one of the same name takes over.
    #[must_use]
    pub fn of_operation(&self, endpoint_id: &str, name: &str) -> Option<&Endpoint> {
        self.by_id(endpoint_id).or_else(|| self.by_name(name))
    }

    /// Checks the URL of a callback that a namespace attaches to a workflow, an update or an activity.
    ///
    /// # Errors
    /// The message for the caller, which may quote the URL.
    pub fn check_new_callback(
        &self,
        url: &str,
        namespace_id: &str,
        settings: &Settings,
    ) -> Result<(), String> {
        address::check_callback(url, &settings.allowed_addresses, |origin| {
            self.at_origin(origin, namespace_id)
        })
    }

    /// Checks the URL of a stored callback before a delivery.
    ///
    /// Unlike a new callback, it may use the completion routes at the origin of any endpoint. Its caller would otherwise
    /// wait for ever if the list of callers has changed, or if release 0.2.0 has accepted the callback.
    ///
    /// # Errors
    /// As [`Self::check_new_callback`].
    pub fn check_delivery(
        &self,
        url: &str,
        namespace_id: &str,
        settings: &Settings,
    ) -> Result<(), String> {
        address::check_callback(url, &settings.allowed_addresses, |origin| {
            EndpointsAtOrigin {
                opens: self.origins.contains_key(origin),
                ..self.at_origin(origin, namespace_id)
            }
        })
    }

    /// Sums up whether the namespace may call the external endpoints at an origin.
    fn at_origin(&self, origin: &Origin, namespace_id: &str) -> EndpointsAtOrigin {
        let ids = self.origins.get(origin).into_iter().flatten();
        let mut at_origin = EndpointsAtOrigin::default();
        for endpoint in ids.filter_map(|id| self.by_id(id)) {
            if allows(endpoint, namespace_id) {
                at_origin.opens = true;
            } else {
                at_origin.excludes = true;
            }
        }
        at_origin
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
    use mainstay_api::record::NexusCallers;

    use super::*;
    use crate::address::AllowedAddress;

    #[test]
    fn an_origin_is_open_only_to_the_callers_of_all_its_endpoints() {
        let mut all = Endpoints::default();
        for (id, callers) in [("1", vec!["a", "b"]), ("2", vec!["b"])] {
            all.put(NexusEndpointRecord {
                id: id.into(),
                name: id.into(),
                url: format!("http://h/{id}"),
                callers: Some(NexusCallers {
                    namespace_ids: callers.into_iter().map(Into::into).collect(),
                }),
                ..Default::default()
            });
        }
        let allowlist = Settings {
            allowed_addresses: vec![AllowedAddress {
                pattern: "*".into(),
                allow_insecure: true,
            }],
            ..Settings::default()
        };
        let none = Settings::default();

        // For the namespaces a, b and c: whether a new callback is accepted, and whether a stored one is delivered.
        for (path, settings, new, stored) in [
            ("/2/s/o", &none, [false, true, false], [false, true, false]),
            (
                "/2/s/o",
                &allowlist,
                [false, true, false],
                [false, true, false],
            ),
            ("/nexus/callback", &none, [true, true, false], [true; 3]),
            ("/nexus/callback", &allowlist, [true; 3], [true; 3]),
            (
                "/namespaces/..\\2/nexus/callback",
                &none,
                [false, true, false],
                [false, true, false],
            ),
        ] {
            let url = format!("http://h{path}");
            let namespaces = ["a", "b", "c"];
            let accepted = namespaces.map(|id| all.check_new_callback(&url, id, settings).is_ok());
            let delivered = namespaces.map(|id| all.check_delivery(&url, id, settings).is_ok());
            assert_eq!((accepted, delivered), (new, stored), "{path}");
        }
    }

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
            all.check_new_callback("http://b/cb", "shop", &Settings::default())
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
