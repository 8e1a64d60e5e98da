//! API keys and settings of access control, as this node last applied them from the metadata group's log.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use mainstay_api::log::{PutAccess, put_access::Row};
use mainstay_api::record::{AccessRecord, KeyRecord};
use mainstay_shard::KeysOfDeletedNamespace;
use tokio::sync::Notify;

use crate::lock;
use crate::service::Access;

/// The most keys that one line of the log names.
const LOGGED_KEYS_MAX: usize = 100;

/// This node's copy of the API keys and access settings.
#[derive(Default)]
pub(crate) struct AccessCache {
    current: Mutex<Arc<Access>>,
    /// Notified when anything changes.
    changed: Notify,
    /// Keys that were used, and whose rows do not say so yet.
    used: Mutex<BTreeSet<String>>,
    /// Notified when there is one more.
    pub(crate) used_more: Notify,
}

impl AccessCache {
    pub(crate) fn now(&self) -> Arc<Access> {
        lock(&self.current).clone()
    }

    /// Takes what the metadata group's rows say, at a start or after a snapshot.
    pub(crate) fn loaded(&self, keys: Vec<KeyRecord>, settings: AccessRecord) {
        let keys = keys
            .into_iter()
            .map(|key| (key.id.clone(), Arc::new(key)))
            .collect();
        self.change(|access| {
            *access = Access {
                epoch: access.epoch,
                keys,
                settings,
            };
            true
        });
    }

    /// Takes a key that the metadata group's log has set.
    pub(crate) fn key_put(&self, key: KeyRecord) {
        self.change(|access| {
            // A new day of last use changes no permission.
            let before = access.keys.get(&key.id);
            let is_same = before.is_some_and(|before| is_same_but_for_use(before, &key));
            access.keys.insert(key.id.clone(), Arc::new(key));
            !is_same
        });
    }

    /// Forgets keys that the metadata group's log has removed, because they expired or were revoked long ago.
    pub(crate) fn keys_dropped(&self, ids: &[String]) {
        self.change(|access| {
            for id in ids {
                access.keys.remove(id);
            }
            true
        });
    }

    /// Takes settings that the metadata group's log has set.
    pub(crate) fn settings_put(&self, settings: AccessRecord) {
        self.change(|access| {
            access.settings = settings;
            true
        });
    }

    /// Changes the copy and wakes those that wait for it. `change` returns whether permissions may have changed, which begins a new epoch.
    fn change(&self, change: impl FnOnce(&mut Access) -> bool) {
        let mut current = lock(&self.current);
        let access = Arc::make_mut(&mut current);
        if change(access) {
            access.epoch += 1;
        }
        drop(current);
        self.changed.notify_waiters();
    }

    /// Returns when the condition holds.
    pub(crate) async fn until(&self, holds: impl Fn(&Access) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&lock(&self.current)) {
                return;
            }
            changed.await;
        }
    }

    /// Notes that a key was used on this day, so that its row is updated. It is cheap if the row says so already.
    pub(crate) fn used(&self, id: &str, day: u32) {
        let is_row_outdated = lock(&self.current)
            .keys
            .get(id)
            .is_some_and(|key| key.last_used_day < day);
        if is_row_outdated && lock(&self.used).insert(id.to_string()) {
            self.used_more.notify_one();
        }
    }

    /// Takes the id of a key whose row does not say yet that it was used.
    pub(crate) fn next_used(&self) -> Option<String> {
        lock(&self.used).pop_first()
    }
}

/// Tells operators which keys the deletion of a namespace concerns.
pub(crate) fn log_lost_namespace(lost: &KeysOfDeletedNamespace) {
    let count = lost.key_names.len();
    let keys = lost.key_names[..count.min(LOGGED_KEYS_MAX)].join(" ");
    let namespace = &lost.namespace;

    if lost.have_grants_ended {
        tracing::warn!(
            ?namespace,
            count,
            keys,
            "API keys have lost their roles in a deleted namespace; see `mainstay auth key list`"
        );
    } else {
        tracing::warn!(
            ?namespace,
            count,
            keys,
            "API keys keep their roles in the next namespace of this name, since the cluster's upgrade is not \
             finished; end them with `mainstay auth key revoke`"
        );
    }
}

/// Whether two records of a key differ at most in the day of last use and in the revision.
fn is_same_but_for_use(one: &KeyRecord, other: &KeyRecord) -> bool {
    let other_with_same_use = KeyRecord {
        last_used_day: one.last_used_day,
        revision: one.revision,
        ..other.clone()
    };
    other_with_same_use == *one
}

/// Whether `access` contains a stored change, or a later one of the same row.
pub(crate) fn contains(access: &Access, put: &PutAccess) -> bool {
    match &put.row {
        Some(Row::Key(key)) => access.keys.get(&key.id).is_some_and(|current| {
            current.revision > key.revision
                || (current.revision == key.revision && is_same_but_for_use(current, key))
        }),
        Some(Row::Access(settings)) => access.settings.revision > settings.revision,
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(revision: u64) -> KeyRecord {
        KeyRecord {
            id: "a".into(),
            revision,
            ..KeyRecord::default()
        }
    }

    fn put(key: KeyRecord) -> PutAccess {
        PutAccess {
            row: Some(Row::Key(key)),
        }
    }

    #[test]
    fn a_change_raises_the_epoch_and_the_use_of_a_key_does_not() {
        let access = AccessCache::default();
        access.key_put(key(1));
        assert_eq!(access.now().epoch, 1);
        access.key_put(KeyRecord {
            last_used_day: 9,
            ..key(1)
        });
        assert_eq!(
            (access.now().epoch, access.now().keys["a"].last_used_day),
            (1, 9)
        );
        access.key_put(KeyRecord {
            revoked_ns: 5,
            ..key(2)
        });
        access.settings_put(AccessRecord {
            enforced: true,
            ..AccessRecord::default()
        });
        access.keys_dropped(&["a".into()]);
        assert_eq!((access.now().epoch, access.now().keys.len()), (4, 0));
        access.loaded(vec![key(7)], AccessRecord::default());
        assert_eq!(
            (access.now().epoch, access.now().settings.enforced),
            (5, false)
        );
    }

    #[test]
    fn a_stored_change_is_known_once_it_is_applied_here() {
        let access = AccessCache::default();
        assert!(!contains(&access.now(), &put(key(0))));
        access.key_put(key(1));
        assert!(contains(&access.now(), &put(key(0))));
        let revoked = KeyRecord {
            revoked_ns: 5,
            ..key(1)
        };
        assert!(!contains(&access.now(), &put(revoked.clone())));
        access.key_put(KeyRecord {
            revision: 2,
            ..revoked.clone()
        });
        assert!(contains(&access.now(), &put(revoked)));
    }

    #[test]
    fn a_key_is_used_once_a_day() {
        let access = AccessCache::default();
        access.used("a", 9);
        assert_eq!(access.next_used(), None, "no such key");
        access.key_put(key(1));
        access.used("a", 9);
        access.used("a", 9);
        assert_eq!(
            (access.next_used(), access.next_used()),
            (Some("a".into()), None)
        );
        access.key_put(KeyRecord {
            last_used_day: 9,
            ..key(1)
        });
        access.used("a", 9);
        assert_eq!(access.next_used(), None);
        access.used("a", 10);
        assert_eq!(access.next_used(), Some("a".into()));
    }
}
