//! The keys that visitors try, and when each secret was good.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mainstay_sim_runtime::draw;

/// When a secret opens, by true time. Between the times it may or may not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Life {
    /// From when on it must: when its key was acknowledged.
    pub from: Duration,
    /// From when on it need not any more: when its end was asked for.
    pub ends: Option<Duration>,
    /// From when on it must not: when its end was acknowledged.
    pub ended: Option<Duration>,
}

impl Life {
    /// Somebody asks for an end that comes at this time.
    pub(super) fn ends_from(&mut self, at: Duration) {
        self.ends = Some(self.ends.map_or(at, |before| before.min(at)));
    }

    /// An end that comes at this time was acknowledged.
    pub(super) fn ended_at(&mut self, at: Duration) {
        self.ended = Some(self.ended.map_or(at, |before| before.min(at)));
    }
}

/// A key, and all secrets that it had.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub(super) id: String,
    pub(super) grant: &'static str,
    /// Newest last.
    pub(super) secrets: Vec<(String, Life)>,
    /// A keeper changes it.
    pub(super) is_taken: bool,
}

/// All keys of a run; clones share them.
#[derive(Clone, Default)]
pub struct Ring(Arc<Mutex<Vec<Key>>>);

impl Ring {
    fn keys(&self) -> MutexGuard<'_, Vec<Key>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, key: Key) {
        self.keys().push(key);
    }

    /// How many nobody has ended.
    pub(super) fn good(&self) -> usize {
        self.keys().iter().filter(|key| key.is_good()).count()
    }

    /// A good key, for the one who asked alone.
    pub(super) fn take(&self) -> Option<String> {
        let mut keys = self.keys();
        let mut free: Vec<&mut Key> = keys.iter_mut().filter(|key| key.is_good() && !key.is_taken).collect();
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
    pub(super) fn draw(&self) -> Option<Tried> {
        let keys = self.keys();
        let oldest = if draw(0..4) == 0 { 0 } else { keys.len().saturating_sub(8) };
        let key = keys.get(draw(oldest as u64..keys.len().max(1) as u64) as usize)?;
        let secret = draw(0..key.secrets.len() as u64) as usize;
        let (text, _) = key.secrets.get(secret)?;
        Some(Tried { id: key.id.clone(), secret, text: text.clone(), grant: key.grant })
    }

    /// When a secret was good, as is known now.
    pub(super) fn life(&self, tried: &Tried) -> Life {
        let keys = self.keys();
        let key = keys.iter().find(|key| key.id == tried.id).expect("keys stay on the ring");
        key.secrets[tried.secret].1
    }
}

impl Key {
    fn is_good(&self) -> bool {
        self.secrets.last().is_some_and(|(_, life)| life.ends.is_none())
    }
}

/// A secret that somebody tries.
#[derive(Clone, Debug)]
pub(super) struct Tried {
    id: String,
    secret: usize,
    pub(super) text: String,
    pub(super) grant: &'static str,
}
