//! API keys that are rotated, revoked and made again under their name. A node knows exactly the secrets that are valid.

use std::time::Duration;

use mainstay_api::admin::WhoAmIRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};
use serde_json::json;
use tonic::Code;

use super::metadata::Fate;
use crate::client::{Bearer, CALL_TIMEOUT, Client, call, passing, pause_before_retry};
use crate::play::focus::caller::Caller;
use crate::violation::{Invariant, ensure};
use crate::world::World;

const KEYS: usize = 3;
/// A node has renewed its lease of the keys by then, and forgotten that it has rejected a secret.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// A rotated secret ends by the clock of one node, and another one may be behind it.
const CLOCK_SKEW: Duration = Duration::from_millis(500);

pub(super) struct Keys(Vec<Key>);

struct Key {
    name: String,
    fate: Fate,
    /// None if the key is revoked, or the answer with its secret was lost.
    secret: Option<String>,
    former_secret: Option<String>,
}

impl Keys {
    pub(super) async fn create(operator: &Caller<'_>) -> Self {
        let mut keys = Vec::new();
        for number in 0..KEYS {
            let mut key = Key {
                name: format!("cached-{number}"),
                fate: Fate::draw(),
                secret: None,
                former_secret: None,
            };
            if key.fate != Fate::Created {
                key.create(operator).await;
            }
            keys.push(key);
        }
        Self(keys)
    }

    pub(super) async fn change(&mut self, operator: &Caller<'_>) {
        for key in &mut self.0 {
            if key.fate == Fate::Untouched {
                continue;
            }
            key.former_secret = key.secret.take();

            let by_name = json!({"key": key.name});
            if key.fate == Fate::Changed {
                let rotated = operator.change("RotateKey", by_name).await;
                key.secret = rotated["key"].as_str().map(str::to_owned);
            } else if key.fate.deletes() {
                operator.change("RevokeKey", by_name).await;
            }
            if key.fate.creates() {
                key.create(operator).await;
            }
        }
        SimRuntime::sleep(CLOCK_SKEW).await;
    }

    /// Uses all secrets at a node, which also puts the valid ones into its cache.
    pub(super) async fn check(&self, world: &World, node: usize) {
        let address = world.nodes[node].address;
        let client = Client::of(Bearer::Nobody, &[address], 0, "visitor");
        let name_of = async |secret: &String| {
            let asking = world.clients.spawn(name_of(client.clone(), secret.clone()));
            asking.await.expect("the client lives")
        };

        for key in &self.0 {
            if let Some(secret) = &key.former_secret {
                let is_accepted = name_of(secret).await.as_ref() == Some(&key.name);
                ensure(!is_accepted, Invariant::MetadataCachesAreFresh, || {
                    format!("node {node} accepts a former secret of {}", key.name)
                });
            }

            let deadline = trace::now() + KNOWN_WITHIN;
            while let Some(secret) = &key.secret
                && name_of(secret).await.as_ref() != Some(&key.name)
            {
                ensure(
                    trace::now() < deadline,
                    Invariant::MetadataCachesAreFresh,
                    || format!("node {node} does not know the secret of {}", key.name),
                );
                pause_before_retry().await;
            }
        }
    }
}

impl Key {
    async fn create(&mut self, operator: &Caller<'_>) {
        let request = json!({"name": self.name, "grants": ["default:read"]});
        let created = operator.change("CreateKey", request).await;
        self.secret = created["key"].as_str().map(str::to_owned);
    }
}

/// Whom a node takes the bearer of a secret for. None if it rejects the secret.
async fn name_of(client: Client, secret: String) -> Option<String> {
    loop {
        let mut admin = client.admin.clone();
        let header = format!("Bearer {secret}")
            .parse()
            .expect("it is plain text");
        let answer = call(CALL_TIMEOUT, WhoAmIRequest {}, |mut request| async move {
            request.metadata_mut().insert("authorization", header);
            admin.who_am_i(request).await
        });

        match answer.await {
            Ok(caller) => return Some(caller.name),
            Err(status) if status.code() == Code::PermissionDenied => return None,
            Err(status) => assert!(passing("who_am_i", &status), "{status:?}"),
        }
        pause_before_retry().await;
    }
}
