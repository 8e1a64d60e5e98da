//! Worker deployments, as rows of the metadata group. What a change may do is decided by `mainstay_deployments`; this reads and writes the rows.

use mainstay_api::log::{ChangeDeployment, Reply, change_deployment::Change, reply};
use mainstay_api::record::DeploymentRecord;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_deployments::{Decision, Refusal, decide, needs_others};
use mainstay_engine::{Error, Store, ensure_takes_copies};
use mainstay_storage::StorageError;
use prost::Message;

use super::ChangeResult;
use crate::apply::Effect;
use crate::keys::after;
use crate::overlay::Overlay;
use crate::{Shard, corrupt, decode};

/// A row's name in the error if it does not decode.
const DEPLOYMENT: &str = "a worker deployment";

/// Handles `ChangeDeployment` for a deployment of this namespace. A refused change writes nothing.
pub(crate) fn change(
    overlay: &mut Overlay<'_>,
    namespace_id: &str,
    change: &ChangeDeployment,
    now_ns: i64,
) -> Result<ChangeResult, StorageError> {
    if let Some(Change::Copy(import)) = &change.change
        && let Err(refusal) = admit_copy(overlay, namespace_id, import.pass)?
    {
        return Ok(Err(refusal));
    }

    let row = overlay.keys.deployment(namespace_id, &change.name);
    let stored: Option<DeploymentRecord> = overlay
        .value(&row)?
        .map(|value| decode(DEPLOYMENT, &value))
        .transpose()?;

    // Most changes do not depend on the namespace's other deployments, which saves a scan.
    let mut others = Vec::new();
    if needs_others(stored.as_ref(), change) {
        others = of_namespace(overlay, namespace_id)?;
        others.retain(|other| other.name != change.name);
    }

    let (decision, answer) = match decide(stored, change, &others, now_ns) {
        Ok(decided) => decided,
        Err(refusal) => return Ok(Err(error_of(&refusal))),
    };
    let effects = match decision {
        Decision::Kept => Vec::new(),
        Decision::Put(mut record) => {
            record.namespace_id = namespace_id.into();
            overlay.put(row, record.encode_to_vec().into());
            vec![Effect::DeploymentPut(record)]
        }
        Decision::Removed => {
            overlay.delete(row);
            vec![Effect::DeploymentRemoved(
                namespace_id.into(),
                change.name.clone(),
            )]
        }
    };

    let reply = Reply {
        reply: Some(reply::Reply::DeploymentChanged(answer)),
        ..Reply::default()
    };
    Ok(Ok((reply, effects)))
}

/// Refuses the copy of a deployment unless its namespace takes copies of this pass.
fn admit_copy(
    overlay: &Overlay<'_>,
    namespace_id: &str,
    pass: u64,
) -> Result<Result<(), Error>, StorageError> {
    let namespace = overlay
        .namespace(namespace_id)
        .map_err(|fault| corrupt("apply", fault))?;
    Ok(match namespace {
        Some(namespace) => ensure_takes_copies(&namespace, pass),
        None => Err(Error::NamespaceNotFound(namespace_id.into())),
    })
}

/// Removes the deployments of a namespace that is gone.
pub(crate) fn remove_all(
    overlay: &mut Overlay<'_>,
    namespace_id: &str,
) -> Result<Vec<Effect>, StorageError> {
    let mut effects = Vec::new();
    for record in of_namespace(overlay, namespace_id)? {
        overlay.delete(overlay.keys.deployment(namespace_id, &record.name));
        effects.push(Effect::DeploymentRemoved(namespace_id.into(), record.name));
    }
    Ok(effects)
}

/// Reads all deployments of a namespace.
fn of_namespace(
    overlay: &Overlay<'_>,
    namespace_id: &str,
) -> Result<Vec<DeploymentRecord>, StorageError> {
    let prefix = overlay.keys.deployments_of(namespace_id);
    let mut deployments = Vec::new();
    let mut decoded = Ok(());

    overlay.visit(&prefix, &after(&prefix), &mut |_, value| {
        decoded = decode(DEPLOYMENT, &value).map(|record| deployments.push(record));
        decoded.is_ok()
    })?;
    decoded?;

    Ok(deployments)
}

/// The error that a client gets for a refused change.
fn error_of(refusal: &Refusal) -> Error {
    let text = refusal.to_string();
    match refusal {
        Refusal::NoDeployment(_) | Refusal::NoBuild { .. } | Refusal::NoVersion => {
            Error::NotFound(text)
        }
        Refusal::DeploymentExists { .. } | Refusal::VersionExists(_) => Error::AlreadyExists(text),
        Refusal::Changed
        | Refusal::AlreadyCurrent(_)
        | Refusal::Managed { .. }
        | Refusal::MissesQueues { .. }
        | Refusal::InUse(_)
        | Refusal::Draining(_)
        | Refusal::HasPollers(_)
        | Refusal::HasVersions => Error::FailedPrecondition(text),
        Refusal::MetadataTooLarge { .. } | Refusal::BadCopy(_) => Error::InvalidArgument(text),
        Refusal::TooManyDeployments(_)
        | Refusal::TooManyVersions { .. }
        | Refusal::TooManyQueues { .. }
        | Refusal::TooManyVersionsOfQueue(_) => Error::ResourceExhausted {
            cause: ResourceExhaustedCause::WorkerDeploymentLimits,
            message: text,
        },
        Refusal::Newer => Error::Unimplemented(text),
    }
}

impl Shard {
    /// The worker deployments of all namespaces, as this group's log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn deployments(&self) -> Result<Vec<DeploymentRecord>, StorageError> {
        let prefix = self.keys().deployments();
        let mut deployments = Vec::new();
        self.records(DEPLOYMENT, &prefix, &after(&prefix), &mut |record| {
            deployments.push(record);
            true
        })?;
        Ok(deployments)
    }
}
