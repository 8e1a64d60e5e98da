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

use crate::apply::Effect;
use crate::keys::after;
use crate::overlay::Overlay;
use crate::{Shard, decode};

/// What a row is called if it does not decode.
const ENDPOINT: &str = "a Nexus endpoint";

/// Changes an endpoint. Nothing is written by a change that is refused.
pub(crate) fn change(
    overlay: &mut Overlay<'_>,
    command: &ChangeNexusEndpoint,
    now_ns: i64,
) -> Result<Result<(Reply, Vec<Effect>), Error>, StorageError> {
    let (keys, id) = (overlay.keys, &command.id);
    let stored: Option<NexusEndpointRecord> = overlay.record(&keys.nexus_endpoint(id), ENDPOINT)?;
    let record = match decide(command, stored, now_ns) {
        Ok(Some(record)) => record,
        Ok(None) => {
            overlay.delete(keys.nexus_endpoint(id));
            return Ok(Ok((
                Reply::default(),
                vec![Effect::NexusEndpointRemoved(id.clone())],
            )));
        }
        Err(refusal) => return Ok(Err(refusal)),
    };
    if let Some(refusal) = conflict(overlay, &record)? {
        return Ok(Err(refusal));
    }
    let mut effects = Vec::new();
    if !command.signing_key.is_empty() && overlay.value(&keys.nexus_signing_key())?.is_none() {
        overlay.put(keys.nexus_signing_key(), command.signing_key.clone());
        effects.push(Effect::NexusKeyPut(command.signing_key.clone()));
    }
    overlay.put(keys.nexus_endpoint(id), record.encode_to_vec().into());
    effects.push(Effect::NexusEndpointPut(Box::new(record.clone())));
    Ok(Ok((
        Reply {
            reply: Some(reply::Reply::NexusEndpoint(record)),
            ..Reply::default()
        },
        effects,
    )))
}

/// The endpoint after the change; none if it is deleted.
fn decide(
    command: &ChangeNexusEndpoint,
    stored: Option<NexusEndpointRecord>,
    now_ns: i64,
) -> Result<Option<NexusEndpointRecord>, Error> {
    let id = command.id.clone();
    Ok(Some(match (command.change.clone(), stored) {
        (Some(Change::Create(new)), None) => NexusEndpointRecord {
            id,
            version: 1,
            created_ns: now_ns,
            modified_ns: 0,
            callers: None,
            ..new
        },
        // Its id is random, so this is a retry.
        (Some(Change::Create(_)), Some(stored)) => stored,
        (
            Some(Change::Update(new)),
            Some(NexusEndpointRecord {
                version,
                created_ns,
                callers,
                ..
            }),
        ) => {
            if new.version != version {
                let text = format!(
                    "nexus endpoint version mismatch. received: {} expected {version}",
                    new.version
                );
                return Err(Error::FailedPrecondition(text));
            }
            NexusEndpointRecord {
                id,
                version: version + 1,
                created_ns,
                modified_ns: now_ns,
                callers,
                ..new
            }
        }
        (Some(Change::RestrictCallers(callers)), Some(stored)) => NexusEndpointRecord {
            callers: Some(callers),
            ..stored
        },
        (Some(Change::AllowAllCallers(_)), Some(stored)) => NexusEndpointRecord {
            callers: None,
            ..stored
        },
        (Some(Change::Delete(_)), Some(_)) => return Ok(None),
        (Some(Change::Delete(_)), None) => {
            return Err(Error::not_found(format!(
                "error deleting nexus endpoint with ID: {id}"
            )));
        }
        (Some(_), None) => {
            return Err(Error::not_found(format!(
                "error updating Nexus endpoint. endpoint ID {id} not found"
            )));
        }
        (None, _) => {
            return Err(Error::Unimplemented(
                "this change is of a newer version".into(),
            ));
        }
    }))
}

/// Why other rows do not allow an endpoint: its name is taken, there are too many, or its namespace is deleted.
fn conflict(
    overlay: &Overlay<'_>,
    record: &NexusEndpointRecord,
) -> Result<Option<Error>, StorageError> {
    let from = overlay.keys.nexus_endpoints();
    let (mut others, mut is_taken) = (0, Ok(false));
    overlay.visit(&from, &after(&from), &mut |key, value| {
        if key.get(from.len()..) != Some(record.id.as_bytes()) {
            others += 1;
            is_taken = decode::<NexusEndpointRecord>(ENDPOINT, &value)
                .map(|other| other.name == record.name);
        }
        matches!(is_taken, Ok(false))
    })?;
    if is_taken? {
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
    let target: Option<NamespaceRecord> =
        overlay.record(&overlay.keys.namespace(&record.namespace_id), "a namespace")?;
    let is_gone = !record.namespace_id.is_empty()
        && target.is_none_or(|it| it.state() == NamespaceState::Deleted);
    Ok(is_gone.then(|| {
        Error::FailedPrecondition("the target namespace of the endpoint is deleted".into())
    }))
}

impl Shard {
    /// All endpoints as this group's log says, and the signing key, which is empty if there is none.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn nexus_endpoints(&self) -> Result<(Vec<NexusEndpointRecord>, Bytes), StorageError> {
        let (from, mut found) = (self.keys().nexus_endpoints(), Vec::new());
        self.records(ENDPOINT, &from, &after(&from), &mut |record| {
            found.push(record);
            true
        })?;
        Ok((
            found,
            self.store()
                .get(&self.keys().nexus_signing_key())?
                .unwrap_or_default(),
        ))
    }
}
