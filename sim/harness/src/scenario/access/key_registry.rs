//! The registry of the API keys that probes use, with the validity of each secret.

use std::sync::{Arc, Mutex, MutexGuard};

use mainstay_base::sync::lock;
use mainstay_sim_runtime::draw;

use crate::oracle::access::Validity;

/// A key, and all secrets that it had.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) id: String,
    pub(super) grant: &'static str,
    /// Newest last.
    pub(super) secrets: Vec<(String, Validity)>,
    /// A key admin is changing it.
    pub(super) is_taken: bool,
}

/// All keys of a run; clones share them.
#[derive(Clone, Default)]
pub struct KeyRegistry(Arc<Mutex<Vec<Key>>>);

impl KeyRegistry {
    fn keys(&self) -> MutexGuard<'_, Vec<Key>> {
        lock(&self.0)
    }

    pub(super) fn add(&self, key: Key) {
        self.keys().push(key);
    }

    /// How many keys nobody has begun to revoke.
    pub(super) fn valid_count(&self) -> usize {
        self.keys().iter().filter(|key| key.is_valid()).count()
    }

    /// Reserves a valid key for the caller.
    pub(super) fn take(&self) -> Option<String> {
        let mut keys = self.keys();
        let mut free: Vec<&mut Key> = keys
            .iter_mut()
            .filter(|key| key.is_valid() && !key.is_taken)
            .collect();
        let at = draw(0..free.len().max(1) as u64) as usize;
        let key = free.get_mut(at)?;
        key.is_taken = true;
        Some(key.id.clone())
    }

    pub(super) fn change(&self, id: &str, change: impl FnOnce(&mut Key)) {
        if let Some(key) = self.keys().iter_mut().find(|key| key.id == id) {
            change(key);
        }
    }

    /// Any secret, and its place; more often a new one than an old one.
    pub(super) fn draw(&self) -> Option<Credential> {
        let keys = self.keys();
        let oldest = if draw(0..4) == 0 {
            0
        } else {
            keys.len().saturating_sub(8)
        };
        let key = keys.get(draw(oldest as u64..keys.len().max(1) as u64) as usize)?;
        key.credential(draw(0..key.secrets.len() as u64) as usize)
    }

    /// The newest secret of any key that nobody has begun to revoke.
    pub(super) fn draw_valid(&self) -> Option<Credential> {
        let keys = self.keys();
        let valid: Vec<&Key> = keys.iter().filter(|key| key.is_valid()).collect();
        let key = valid.get(draw(0..valid.len().max(1) as u64) as usize)?;
        key.credential(key.secrets.len() - 1)
    }

    /// When a secret was valid, as is known now.
    pub(super) fn validity(&self, credential: &Credential) -> Validity {
        let keys = self.keys();
        let key = keys
            .iter()
            .find(|key| key.id == credential.id)
            .expect("keys stay in the registry");
        key.secrets[credential.secret].1
    }
}

impl Key {
    fn credential(&self, secret: usize) -> Option<Credential> {
        let (text, _) = self.secrets.get(secret)?;
        Some(Credential {
            id: self.id.clone(),
            secret,
            text: text.clone(),
            grant: self.grant,
        })
    }

    fn is_valid(&self) -> bool {
        self.secrets
            .last()
            .is_some_and(|(_, validity)| validity.ends.is_none())
    }
}

/// The secret that a probe uses.
#[derive(Clone, Debug)]
pub(super) struct Credential {
    id: String,
    secret: usize,
    pub(super) text: String,
    pub(super) grant: &'static str,
}
