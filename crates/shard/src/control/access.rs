//! API keys and the settings of access control, as rows of the metadata group.
//!
//! Each row has a revision, and a change must name the one that it is based on, so of two concurrent changes one is refused. The day on which a
//! key was last used is exempt: it only moves forward, and no change is refused because the key was used meanwhile. This module does not know
//! what a key may do, or whether its secret is right.

use mainstay_api::log::{PutAccess, put_access::Row};
use mainstay_api::record::{AccessRecord, KeyRecord};
use mainstay_base::time::NANOS_PER_DAY;
use mainstay_engine::Error;
use mainstay_storage::StorageError;
use prost::Message;

use crate::apply::Effect;
use crate::keys::after;
use crate::overlay::Overlay;
use crate::{Shard, decode, decode_or_default};

/// The rows' names in the error if they do not decode.
const KEY: &str = "an API key";
const SETTINGS: &str = "the settings of access control";

/// How long a revoked or expired key stays listed. After that, the next change that adds, renames or revokes a key deletes it.
const KEPT_NS: i64 = 30 * NANOS_PER_DAY;
/// The most keys, including ended ones. They are limited because every node has all of them in memory.
const KEYS_MAX: usize = 10_000;

/// The effects of a change, or why it is refused.
type Decision = Result<Vec<Effect>, Error>;

/// Handles `PutAccess`: stores a key or the settings, if the command has the stored revision. A refused change writes nothing.
pub(crate) fn put(
    overlay: &mut Overlay<'_>,
    put: &PutAccess,
    now_ns: i64,
) -> Result<Decision, StorageError> {
    match put.row.clone() {
        Some(Row::Key(key)) => put_key(overlay, key, now_ns),
        Some(Row::Access(settings)) => put_settings(overlay, settings),
        None => Ok(Err(Error::invalid(
            "a change of access control names neither a key nor settings",
        ))),
    }
}

fn put_settings(
    overlay: &mut Overlay<'_>,
    mut settings: AccessRecord,
) -> Result<Decision, StorageError> {
    let row = overlay.keys.access_settings();
    let stored: AccessRecord = decode_or_default(SETTINGS, overlay.value(&row)?)?;
    if stored.revision != settings.revision {
        return Ok(Err(Error::Aborted(
            "the settings of access control were changed meanwhile; try again".into(),
        )));
    }

    settings.revision += 1;
    overlay.put(row, settings.encode_to_vec().into());
    Ok(Ok(vec![Effect::AccessPut(Box::new(settings))]))
}

/// Creates or updates an API key, and may delete revoked or expired keys to make room. The inner error is a refusal.
fn put_key(
    overlay: &mut Overlay<'_>,
    mut key: KeyRecord,
    now_ns: i64,
) -> Result<Decision, StorageError> {
    let row = overlay.keys.access_key(&key.id);
    let stored: Option<KeyRecord> = overlay
        .value(&row)?
        .map(|value| decode(KEY, &value))
        .transpose()?;
    if let Err(refusal) = follows(stored.as_ref(), &key) {
        return Ok(Err(refusal));
    }

    // Only a key that is new, renamed or revoked affects the others. Most changes need not read them.
    let affects_others = stored
        .as_ref()
        .is_none_or(|stored| stored.name != key.name || stored.revoked_ns != key.revoked_ns);
    let mut dropped_ids = Vec::new();
    if affects_others {
        match make_room(&other_keys(overlay, &key.id)?, &key, now_ns) {
            Ok(ids) => dropped_ids = ids,
            Err(refusal) => return Ok(Err(refusal)),
        }
    }

    // A record of use keeps the revision, so that it does not make a concurrent change fail. That change then keeps the later day.
    let is_only_use = stored
        .as_ref()
        .is_some_and(|stored| only_records_use(stored, &key));
    if !is_only_use {
        key.revision += 1;
    }
    if let Some(stored) = &stored {
        key.last_used_day = key.last_used_day.max(stored.last_used_day);
    }

    for id in &dropped_ids {
        overlay.delete(overlay.keys.access_key(id));
    }
    overlay.put(row, key.encode_to_vec().into());

    let mut effects = vec![Effect::KeyPut(Box::new(key))];
    if !dropped_ids.is_empty() {
        effects.push(Effect::KeysDropped(dropped_ids));
    }
    Ok(Ok(effects))
}

/// Checks that `key` may replace the stored one: it must have the same revision, which is 0 for a new key, and must not undo a revocation.
fn follows(stored: Option<&KeyRecord>, key: &KeyRecord) -> Result<(), Error> {
    if key.id.is_empty() {
        return Err(Error::invalid("an API key has no id"));
    }

    match stored {
        None if key.revision != 0 => Err(Error::not_found(format!(
            "there is no API key {} any more",
            key.id
        ))),
        Some(stored) if stored.revision != key.revision => Err(Error::Aborted(format!(
            "the API key {} was changed meanwhile; try again",
            key.id
        ))),
        Some(stored) if stored.revoked_ns != 0 && key.revoked_ns == 0 => {
            Err(Error::FailedPrecondition(format!(
                "the API key {} is revoked for good; make another one",
                key.id
            )))
        }
        _ => Ok(()),
    }
}

/// Whether `key` differs from the stored one only by a later day of last use.
fn only_records_use(stored: &KeyRecord, key: &KeyRecord) -> bool {
    if key.last_used_day <= stored.last_used_day {
        return false;
    }

    let stored_with_new_day = KeyRecord {
        last_used_day: key.last_used_day,
        ..stored.clone()
    };
    stored_with_new_day == *key
}

/// Reads all keys except the one with this id.
fn other_keys(overlay: &Overlay<'_>, id: &str) -> Result<Vec<KeyRecord>, StorageError> {
    let mut keys = all_keys(overlay)?;
    keys.retain(|key| key.id != id);
    Ok(keys)
}

/// Reads all keys, in the order of their ids.
pub(super) fn all_keys(overlay: &Overlay<'_>) -> Result<Vec<KeyRecord>, StorageError> {
    let prefix = overlay.keys.access_keys();
    let mut keys = Vec::new();
    let mut decoded = Ok(());

    overlay.visit(&prefix, &after(&prefix), &mut |_, value| {
        decoded = decode::<KeyRecord>(KEY, &value).map(|key| keys.push(key));
        decoded.is_ok()
    })?;
    decoded?;

    Ok(keys)
}

/// When a key was revoked, or else when it expired. `None` if it is still valid.
fn end_of(key: &KeyRecord, now_ns: i64) -> Option<i64> {
    if key.revoked_ns != 0 {
        Some(key.revoked_ns)
    } else if key.expires_ns != 0 && key.expires_ns <= now_ns {
        Some(key.expires_ns)
    } else {
        None
    }
}

/// Checks that `key` can be stored beside `others`, and returns the ids of the ended (revoked or expired) keys to
/// delete.
///
/// Those are the keys that ended more than [`KEPT_NS`] ago, and more recent ones as far as [`KEYS_MAX`] requires.
fn make_room(others: &[KeyRecord], key: &KeyRecord, now_ns: i64) -> Result<Vec<String>, Error> {
    // Names are unique among the keys that are not revoked, so an expired key still has its name.
    if key.revoked_ns == 0
        && let Some(same) = others
            .iter()
            .find(|other| other.revoked_ns == 0 && other.name == key.name)
    {
        return Err(Error::FailedPrecondition(format!(
            "there is an API key named {} already, {}; revoke it, or choose another name",
            same.name, same.id
        )));
    }

    // The end time and the id of each ended key, earliest first.
    let mut ended: Vec<(i64, &str)> = others
        .iter()
        .filter_map(|other| Some((end_of(other, now_ns)?, other.id.as_str())))
        .collect();
    ended.sort_unstable();

    let old_count = ended.partition_point(|(end_ns, _)| end_ns.saturating_add(KEPT_NS) < now_ns);
    let surplus = (others.len() + 1).saturating_sub(KEYS_MAX);
    if surplus > ended.len() {
        return Err(Error::FailedPrecondition(format!(
            "there are {KEYS_MAX} API keys, which is the most; revoke those that nobody needs"
        )));
    }

    let dropped_ids: Vec<String> = ended
        .into_iter()
        .take(old_count.max(surplus))
        .map(|(_, id)| id.to_string())
        .collect();
    debug_assert!(
        others.len() + 1 - dropped_ids.len() <= KEYS_MAX,
        "every node has all keys in memory"
    );
    Ok(dropped_ids)
}

impl Shard {
    /// The API keys, in the order of their ids, as this group's log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn access_keys(&self) -> Result<Vec<KeyRecord>, StorageError> {
        let prefix = self.keys().access_keys();
        let mut keys = Vec::new();
        self.records(KEY, &prefix, &after(&prefix), &mut |key| {
            keys.push(key);
            true
        })?;
        Ok(keys)
    }

    /// The settings of access control, as this group's log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn access_settings(&self) -> Result<AccessRecord, StorageError> {
        decode_or_default(SETTINGS, self.store().get(&self.keys().access_settings())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: &str, name: &str) -> KeyRecord {
        KeyRecord {
            id: id.into(),
            name: name.into(),
            ..KeyRecord::default()
        }
    }

    #[test]
    fn names_are_those_of_keys_that_are_not_revoked() {
        let revoked = KeyRecord {
            revoked_ns: 5,
            ..key("a", "billing")
        };
        assert_eq!(
            make_room(std::slice::from_ref(&revoked), &key("b", "billing"), 6),
            Ok(vec![])
        );
        let expired = KeyRecord {
            expires_ns: 5,
            ..key("a", "billing")
        };
        let refused =
            make_room(&[expired], &key("b", "billing"), 6).expect_err("it still has the name");
        assert!(
            refused.to_string().contains("named billing already, a;"),
            "{refused}"
        );
        assert_eq!(
            make_room(
                &[key("a", "billing")],
                &KeyRecord {
                    revoked_ns: 5,
                    ..key("b", "billing")
                },
                6
            ),
            Ok(vec![])
        );
    }

    #[test]
    fn what_ended_is_kept_for_a_month() {
        let others = [
            KeyRecord {
                revoked_ns: 5 * NANOS_PER_DAY,
                ..key("revoked", "1")
            },
            KeyRecord {
                expires_ns: 6 * NANOS_PER_DAY,
                ..key("expired", "2")
            },
            KeyRecord {
                expires_ns: 90 * NANOS_PER_DAY,
                ..key("good", "3")
            },
            key("endless", "4"),
        ];
        let dropped = |day: i64| {
            make_room(&others, &key("new", "5"), day * NANOS_PER_DAY).expect("there is room")
        };
        assert!(dropped(35).is_empty());
        assert_eq!(dropped(36), ["revoked"]);
        assert_eq!(dropped(37), ["revoked", "expired"]);
        assert_eq!(dropped(121), ["revoked", "expired", "good"]);
    }

    #[test]
    fn ended_keys_make_room_for_good_ones() {
        let mut others: Vec<KeyRecord> = (0..KEYS_MAX)
            .map(|id| key(&format!("{id:05}"), &id.to_string()))
            .collect();
        assert!(matches!(
            make_room(&others, &key("new", "new"), 9),
            Err(Error::FailedPrecondition(_))
        ));
        others[7].revoked_ns = 8;
        others[9].revoked_ns = 6;
        assert_eq!(
            make_room(&others, &key("new", "new"), 9),
            Ok(vec!["00009".into()])
        );
    }

    #[test]
    fn a_key_is_revoked_for_good() {
        let revoked = KeyRecord {
            revoked_ns: 5,
            revision: 3,
            ..key("a", "b")
        };
        let back = KeyRecord {
            revoked_ns: 0,
            ..revoked.clone()
        };
        assert!(matches!(
            follows(Some(&revoked), &back),
            Err(Error::FailedPrecondition(_))
        ));
        assert_eq!(follows(Some(&revoked), &revoked), Ok(()));
    }
}
