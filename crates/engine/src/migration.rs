//! What a migration does to the entities of its held namespace.

use mainstay_api::log::{ImportCopy, Reply, import_copy::Change};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::record::migration_record::Phase;

use crate::state::transaction::Transaction;
use crate::workflow::copy;
use crate::{ApplyResult, Error, empty, schedule};

/// Refuses work in a namespace that is held.
///
/// # Errors
/// UNAVAILABLE, which clients retry.
pub fn ensure_not_held(namespace: &NamespaceRecord) -> Result<(), Error> {
    let reason = match namespace
        .migration
        .as_ref()
        .filter(|_| namespace.is_held())
        .map(|it| it.phase())
    {
        None => return Ok(()),
        Some(Phase::Aborted) => "its migration was aborted; use the server that it came from",
        Some(_) => "it can be read, and begins to work when `mainstay migrate` has opened it",
    };
    Err(Error::Unavailable(format!(
        "namespace {} is held: {reason}",
        namespace.name
    )))
}

pub(crate) fn import(tx: &mut Transaction<'_>, command: &ImportCopy) -> ApplyResult<Reply> {
    let namespace = tx.namespace()?;
    let copying = namespace
        .migration
        .as_ref()
        .filter(|it| matches!(it.phase(), Phase::Copying | Phase::Fenced));
    if copying.is_none_or(|migration| command.pass < migration.pass) {
        let text = format!(
            "namespace {} takes no copies of pass {}: has another `mainstay migrate` taken over?",
            namespace.name, command.pass
        );
        return Err(Error::FailedPrecondition(text).into());
    }
    match &command.change {
        Some(Change::Run(run)) => copy::put(tx, run)?,
        Some(Change::RemovedRunId(id)) => copy::remove(
            tx,
            id.parse().map_err(|_| Error::invalid("Invalid RunId."))?,
        )?,
        Some(Change::ScheduledBy(by)) => copy::link(tx, by)?,
        Some(Change::Schedule(copied)) => schedule::put_copy(tx, copied)?,
        None => return Err(Error::invalid("change must be set").into()),
    }
    Ok(empty())
}
