//! Ends the grants of API keys in a namespace when its name becomes free, so that no key passes to the next namespace of that name.
//!
//! `DeleteNamespace` frees a name at once, by renaming the namespace. A namespace that `UpdateNamespace` has marked as deleted keeps its
//! name until its record is removed. Either way the keys change in the entry that frees the name, so no crash, change of leader or backup
//! can come between the two. Grants for a prefix or for the cluster are meant to cover future namespaces, and stay.

use mainstay_access::{Grant, Scope};
use mainstay_api::log::command::Op;
use mainstay_api::record::{EndedGrant, KeyRecord, NamespaceRecord};
use mainstay_base::{features, sometimes};
use mainstay_engine::Context;
use mainstay_storage::StorageError;
use prost::Message;

use super::access;
use crate::METADATA_GROUP;
use crate::apply::Effect;
use crate::overlay::Overlay;

/// What is recorded as the revoker of a key that has lost its last grant.
const REVOKER: &str = "namespace deletion";

/// The API keys that had a grant for the name of a deleted namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeysOfDeletedNamespace {
    /// The name that has become free.
    pub namespace: String,
    /// The names of the keys.
    pub key_names: Vec<String>,
    /// False below [`features::GRANTS_END_WITH_NAMESPACES`], where the keys stay as they are.
    pub have_grants_ended: bool,
}

/// The name of a namespace that an operation is about to free. Call it before the operation is applied.
pub(crate) fn name_freed_by(
    overlay: &Overlay<'_>,
    op: Option<&Op>,
) -> Result<Option<String>, StorageError> {
    // Shards have copies of the namespaces, but no keys.
    if overlay.keys.0 != METADATA_GROUP {
        return Ok(None);
    }

    let (id, next_name) = match op {
        Some(Op::PutNamespace(put)) => match &put.namespace {
            Some(next) => (&next.id, Some(&next.name)),
            None => return Ok(None),
        },
        Some(Op::RemoveNamespace(remove)) => (&remove.namespace_id, None),
        _ => return Ok(None),
    };
    let stored: Option<NamespaceRecord> =
        overlay.record(&overlay.keys.namespace(id), "a namespace")?;
    Ok(stored
        .map(|namespace| namespace.name)
        .filter(|name| Some(name) != next_name))
}

/// Ends every grant for exactly this namespace name, in all keys that are not revoked. Older feature levels only report those keys.
pub(crate) fn end_all(
    context: &Context,
    overlay: &mut Overlay<'_>,
    namespace: String,
) -> Result<Vec<Effect>, StorageError> {
    let have_grants_ended = context.version >= features::GRANTS_END_WITH_NAMESPACES;
    let mut effects = Vec::new();
    let mut key_names = Vec::new();

    for mut key in access::all_keys(overlay)? {
        let has_grant = key.grants.iter().any(|grant| is_for(grant, &namespace));
        if key.revoked_ns != 0 || !has_grant {
            continue;
        }
        key_names.push(key.name.clone());

        if have_grants_ended {
            sometimes!("namespace deletion: a key loses its grant");
            end_grants(&mut key, &namespace, context.now.as_nanos());
            overlay.put(overlay.keys.access_key(&key.id), key.encode_to_vec().into());
            effects.push(Effect::KeyPut(Box::new(key)));
        }
    }

    if !key_names.is_empty() {
        key_names.sort_unstable();
        effects.push(Effect::KeysLostNamespace(Box::new(
            KeysOfDeletedNamespace {
                namespace,
                key_names,
                have_grants_ended,
            },
        )));
    }
    Ok(effects)
}

/// Moves a key's grants for this namespace to its ended ones, and revokes the key if none is left.
fn end_grants(key: &mut KeyRecord, namespace: &str, now_ns: i64) {
    let ending = key.grants.extract_if(.., |grant| is_for(grant, namespace));
    key.ended_grants.extend(ending.map(|grant| EndedGrant {
        grant,
        ended_ns: now_ns,
    }));

    // A key never gains a grant, so this one is of no more use. Its revocation frees its name for the next owner of the namespace.
    if key.grants.is_empty() {
        key.revoked_ns = now_ns;
        key.revoked_by = REVOKER.into();
    }

    // A change that is based on the previous record, such as a rotation, must not bring the grant back.
    key.revision += 1;
}

/// Whether a grant is for exactly this namespace.
///
/// The text cannot simply be compared: a namespace may be called `cluster` or `team-*`, and those scopes mean something else.
fn is_for(grant: &str, namespace: &str) -> bool {
    matches!(grant.parse(), Ok(Grant { scope: Scope::Namespace(name), .. }) if name == namespace)
}
