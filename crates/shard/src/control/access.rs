//! API keys and the settings of access control, as rows of the metadata group.
//!
//! Each row has a revision, and a change must name the one that it was made of: of two changes at one time, one is refused. The day on which a
//! key was last used is no part of that: it only moves on, and nobody's change is refused because the key was used meanwhile. What a key may
//! do, and whether its secret is right, is not known here.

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

/// What the rows are called if they do not decode.
const KEY: &str = "an API key";
const SETTINGS: &str = "the settings of access control";

/// For so long one can read who had a key that has ended. The next change of which keys there are removes it after that.
const KEPT_NS: i64 = 30 * NANOS_PER_DAY;
/// Every node has all keys in memory.
const KEYS_MAX: usize = 10_000;

/// What a change does, or why it is refused.
type Decision = Result<Vec<Effect>, Error>;

/// Sets a row, if its revision is the stored one. Nothing is written by a change that is refused.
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
    let was_used = stored
        .as_ref()
        .is_some_and(|stored| only_used(stored, &key));
    key.last_used_day = key
        .last_used_day
        .max(stored.as_ref().map_or(0, |stored| stored.last_used_day));
    // Most changes leave alone which keys there are, and need not look at the others.
    let is_known =
        stored.is_some_and(|stored| stored.name == key.name && stored.revoked_ns == key.revoked_ns);
    let ended = match if is_known {
        Ok(Vec::new())
    } else {
        make_room(&others(overlay, &key.id)?, &key, now_ns)
    } {
        Ok(ended) => ended,
        Err(refusal) => return Ok(Err(refusal)),
    };
    key.revision += u64::from(!was_used);
    ended
        .iter()
        .for_each(|id| overlay.delete(overlay.keys.access_key(id)));
    overlay.put(row, key.encode_to_vec().into());
    let mut effects = vec![Effect::KeyPut(Box::new(key))];
    if !ended.is_empty() {
        effects.push(Effect::KeysDropped(ended));
    }
    Ok(Ok(effects))
}

/// Whether a key was made of the stored one.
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

/// Whether a change only tells that the key was used.
fn only_used(stored: &KeyRecord, key: &KeyRecord) -> bool {
    key.last_used_day > stored.last_used_day
        && KeyRecord {
            last_used_day: key.last_used_day,
            ..stored.clone()
        } == *key
}

/// All keys but one.
fn others(overlay: &Overlay<'_>, id: &str) -> Result<Vec<KeyRecord>, StorageError> {
    let mut keys = all_keys(overlay)?;
    keys.retain(|key| key.id != id);
    Ok(keys)
}

/// All keys, in the order of their ids.
pub(super) fn all_keys(overlay: &Overlay<'_>) -> Result<Vec<KeyRecord>, StorageError> {
    let from = overlay.keys.access_keys();
    let (mut found, mut failed) = (Vec::new(), None);
    overlay.visit(&from, &after(&from), &mut |_, value| {
        match decode::<KeyRecord>(KEY, &value) {
            Ok(key) => found.push(key),
            Err(error) => failed = Some(error),
        }
        failed.is_none()
    })?;
    failed.map_or(Ok(found), Err)
}

/// When a key ended, if it has.
fn end_of(key: &KeyRecord, now_ns: i64) -> Option<i64> {
    let expired = Some(key.expires_ns).filter(|at| *at != 0 && *at <= now_ns);
    Some(key.revoked_ns).filter(|at| *at != 0).or(expired)
}

/// Whether a key can be among the others. Answers those that go: what ended long ago, and earlier if there are too many.
fn make_room(others: &[KeyRecord], key: &KeyRecord, now_ns: i64) -> Result<Vec<String>, Error> {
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
    let mut ended: Vec<(i64, &str)> = others
        .iter()
        .filter_map(|other| Some((end_of(other, now_ns)?, other.id.as_str())))
        .collect();
    ended.sort_unstable();
    let old = ended.partition_point(|(end, _)| end.saturating_add(KEPT_NS) < now_ns);
    let too_many = (others.len() + 1).saturating_sub(KEYS_MAX);
    if too_many > ended.len() {
        return Err(Error::FailedPrecondition(format!(
            "there are {KEYS_MAX} API keys, which is the most; revoke those that nobody needs"
        )));
    }
    let going: Vec<String> = ended
        .into_iter()
        .take(old.max(too_many))
        .map(|(_, id)| id.to_string())
        .collect();
    debug_assert!(
        others.len() + 1 - going.len() <= KEYS_MAX,
        "every node has all keys in memory"
    );
    Ok(going)
}

impl Shard {
    /// The API keys, in the order of their ids, as this group's log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn access_keys(&self) -> Result<Vec<KeyRecord>, StorageError> {
        let (from, mut found) = (self.keys().access_keys(), Vec::new());
        self.records(KEY, &from, &after(&from), &mut |key| {
            found.push(key);
            true
        })?;
        Ok(found)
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
