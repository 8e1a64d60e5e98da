//! Nexus endpoints and the key that signs completion tokens, as rows of the metadata group.

use bytes::Bytes;
use mainstay_api::log::change_nexus_endpoint::Change;
use mainstay_api::log::{ChangeNexusEndpoint, Reply, reply};
use mainstay_api::record::{NamespaceRecord, NexusEndpointRecord};
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_base::limits::NEXUS_ENDPOINTS_MAX;
use mainstay_engine::Error;
use mainstay_storage::StorageError;
use prost::Message;

use super::ChangeResult;
use crate::apply::Effect;
use crate::keys::after;
use crate::overlay::Overlay;
use crate::{Shard, decode};

/// A row's name in the error if it does not decode.
const ENDPOINT: &str = "a Nexus endpoint";

/// Handles `ChangeNexusEndpoint`, which creates, updates or deletes an endpoint. A refused change writes nothing.
pub(crate) fn change(
    overlay: &mut Overlay<'_>,
    command: &ChangeNexusEndpoint,
    now_ns: i64,
) -> Result<ChangeResult, StorageError> {
    let keys = overlay.keys;
    let key = keys.nexus_endpoint(&command.id);
    let stored: Option<NexusEndpointRecord> = overlay.record(&key, ENDPOINT)?;

    let record = match changed_endpoint(command, stored, now_ns) {
        Ok(Some(record)) => record,
        Ok(None) => {
            overlay.delete(key);
            let effects = vec![Effect::NexusEndpointRemoved(command.id.clone())];
            return Ok(Ok((Reply::default(), effects)));
        }
        Err(refusal) => return Ok(Err(refusal)),
    };
    if let Some(refusal) = find_conflict(overlay, &record)? {
        return Ok(Err(refusal));
    }

    // The first signing key that a command brings stays. Replacing it would invalidate the tokens that it has signed.
    let mut effects = Vec::new();
    if !command.signing_key.is_empty() && overlay.value(&keys.nexus_signing_key())?.is_none() {
        overlay.put(keys.nexus_signing_key(), command.signing_key.clone());
        effects.push(Effect::NexusKeyPut(command.signing_key.clone()));
    }

    overlay.put(key, record.encode_to_vec().into());
    effects.push(Effect::NexusEndpointPut(Box::new(record.clone())));

    let reply = Reply {
        reply: Some(reply::Reply::NexusEndpoint(record)),
        ..Reply::default()
    };
    Ok(Ok((reply, effects)))
}

/// The endpoint as it is after the command, or `None` if the command deletes it. Other endpoints are not considered.
fn changed_endpoint(
    command: &ChangeNexusEndpoint,
    stored: Option<NexusEndpointRecord>,
    now_ns: i64,
) -> Result<Option<NexusEndpointRecord>, Error> {
    let id = command.id.clone();
    let Some(change) = command.change.clone() else {
        return Err(Error::Unimplemented(
            "this change is of a newer version".into(),
        ));
    };

    let record = match (change, stored) {
        (Change::Create(new), None) => NexusEndpointRecord {
            id,
            version: 1,
            created_ns: now_ns,
            modified_ns: 0,
            callers: None,
            ..new
        },
        // Its id is random, so this is a retry.
        (Change::Create(_), Some(stored)) => stored,

        (Change::Update(new), Some(stored)) => {
            if new.version != stored.version {
                return Err(Error::FailedPrecondition(format!(
                    "nexus endpoint version mismatch. received: {} expected {}",
                    new.version, stored.version
                )));
            }
            NexusEndpointRecord {
                id,
                version: stored.version + 1,
                created_ns: stored.created_ns,
                modified_ns: now_ns,
                callers: stored.callers,
                ..new
            }
        }

        // Only these two change the allowed callers, and they leave the version as it is.
        (Change::RestrictCallers(callers), Some(stored)) => NexusEndpointRecord {
            callers: Some(callers),
            ..stored
        },
        (Change::AllowAllCallers(_), Some(stored)) => NexusEndpointRecord {
            callers: None,
            ..stored
        },

        (Change::Delete(_), Some(_)) => return Ok(None),
        (Change::Delete(_), None) => {
            return Err(Error::not_found(format!(
                "error deleting nexus endpoint with ID: {id}"
            )));
        }
        (_, None) => {
            return Err(Error::not_found(format!(
                "error updating Nexus endpoint. endpoint ID {id} not found"
            )));
        }
    };
    Ok(Some(record))
}

/// The refusal of an endpoint that other rows do not allow: its name is taken, there are too many, or its target namespace is deleted.
fn find_conflict(
    overlay: &Overlay<'_>,
    record: &NexusEndpointRecord,
) -> Result<Option<Error>, StorageError> {
    // The scan stops at the first endpoint that has the name or does not decode. Otherwise it counts them all.
    let prefix = overlay.keys.nexus_endpoints();
    let mut others = 0;
    let mut is_name_taken = Ok(false);
    overlay.visit(&prefix, &after(&prefix), &mut |key, value| {
        let is_other = key.get(prefix.len()..) != Some(record.id.as_bytes());
        if is_other {
            others += 1;
            is_name_taken = decode::<NexusEndpointRecord>(ENDPOINT, &value)
                .map(|other| other.name == record.name);
        }
        matches!(is_name_taken, Ok(false))
    })?;

    if is_name_taken? {
        let doing = if record.version == 1 {
            "creating"
        } else {
            "updating"
        };
        let text = format!(
            "error {doing} Nexus endpoint. Endpoint with name {} already registered",
            record.name
        );
        return Ok(Some(Error::AlreadyExists(text)));
    }
    if others >= NEXUS_ENDPOINTS_MAX {
        let text = format!(
            "the cluster has {others} Nexus endpoints, and the limit is {NEXUS_ENDPOINTS_MAX}"
        );
        return Ok(Some(Error::FailedPrecondition(text)));
    }

    // An endpoint with an external target has no namespace.
    let target: Option<NamespaceRecord> =
        overlay.record(&overlay.keys.namespace(&record.namespace_id), "a namespace")?;
    let is_target_gone =
        target.is_none_or(|namespace| namespace.state() == NamespaceState::Deleted);
    if !record.namespace_id.is_empty() && is_target_gone {
        let text = "the target namespace of the endpoint is deleted";
        return Ok(Some(Error::FailedPrecondition(text.into())));
    }
    Ok(None)
}

impl Shard {
    /// All endpoints as this group's log says, and the signing key, which is empty if there is none.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn nexus_endpoints(&self) -> Result<(Vec<NexusEndpointRecord>, Bytes), StorageError> {
        let prefix = self.keys().nexus_endpoints();
        let mut endpoints = Vec::new();
        self.records(ENDPOINT, &prefix, &after(&prefix), &mut |record| {
            endpoints.push(record);
            true
        })?;

        let signing_key = self.store().get(&self.keys().nexus_signing_key())?;
        Ok((endpoints, signing_key.unwrap_or_default()))
    }
}
