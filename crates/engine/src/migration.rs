//! The commands of a migration, which fills a namespace with copies of another server's runs and schedules while the namespace is held.

use mainstay_api::log::{ImportCopy, Reply, import_copy::Change};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::record::migration_record::Phase;
use mainstay_base::Reason;

use crate::state::transaction::Transaction;
use crate::workflow::{copy, keep};
use crate::{ApplyResult, Error, empty, schedule};

/// The phases in which the target is not open yet. In `Fenced` the source is being stopped.
const COPYING_PHASES: [Phase; 2] = [Phase::Copying, Phase::Fenced];

/// Refuses work in a namespace that is held for a migration.
///
/// # Errors
/// UNAVAILABLE, which clients retry.
pub fn ensure_not_held(namespace: &NamespaceRecord) -> Result<(), Error> {
    let Some(migration) = &namespace.migration else {
        return Ok(());
    };
    if !namespace.is_held() {
        return Ok(());
    }

    let reason = match migration.phase() {
        _ if namespace.is_held_on_departure() => {
            "it can be read, and works at the server to which `mainstay migrate --to` moves it"
        }
        Phase::Aborted => "its migration was aborted; use the server that it came from",
        _ => "it can be read, and begins to work when `mainstay migrate` has opened it",
    };
    Err(Error::Unavailable(format!(
        "namespace {} {} {reason}",
        namespace.name,
        Reason::NamespaceHeld.text()
    )))
}

/// Handles `ImportCopy`: stores or removes the copy of a run, links a run to its schedule, or stores the copy of a schedule.
pub(crate) fn import(tx: &mut Transaction<'_>, command: &ImportCopy) -> ApplyResult<Reply> {
    let namespace = tx.namespace()?;
    if !takes_schedule_back(&namespace, command) {
        // Only a run that the cutover has missed may be added to a namespace that has been opened to clients.
        let phases: &[Phase] = match &command.change {
            Some(Change::MissedRun(_)) => {
                // A namespace that is on its way back takes no further run.
                ensure_not_held(&namespace)?;
                &[Phase::Open, Phase::Finishing, Phase::Finished]
            }
            _ => &COPYING_PHASES,
        };
        ensure_pass(&namespace, phases, command.pass)?;
    }

    match &command.change {
        Some(Change::Run(run)) => copy::put(tx, run)?,
        Some(Change::MissedRun(missed)) => copy::put_missed(tx, missed)?,
        Some(Change::RemovedRunId(id)) => {
            let id = id.parse().map_err(|_| Error::invalid("Invalid RunId."))?;
            copy::remove(tx, id)?;
        }
        Some(Change::KeptRun(kept)) => return keep::keep(tx, kept),
        Some(Change::ScheduledBy(by)) => copy::link(tx, by)?,
        Some(Change::Schedule(copied)) => schedule::put_copy(tx, copied)?,
        None => return Err(Error::invalid("change must be set").into()),
    }
    Ok(empty())
}

/// Whether a command belongs to the abort of a departure, which lets each schedule skip what the other server has done.
fn takes_schedule_back(namespace: &NamespaceRecord, command: &ImportCopy) -> bool {
    let is_for_schedule = matches!(
        command.change,
        Some(Change::Schedule(_) | Change::ScheduledBy(_))
    );
    is_for_schedule
        && namespace.departure().is_some_and(|departure| {
            let is_aborting = departure.is_aborting && departure.phase() == Phase::Open;
            is_aborting && command.pass >= departure.pass
        })
}

/// Refuses a copy of an earlier pass than the migration's, and any copy once the namespace has been opened.
///
/// # Errors
/// FAILED_PRECONDITION.
pub fn ensure_takes_copies(namespace: &NamespaceRecord, pass: u64) -> Result<(), Error> {
    ensure_pass(namespace, &COPYING_PHASES, pass)
}

/// Refuses a copy unless the migration is in one of `phases`. A migration copies in numbered passes, and a late command of an
/// earlier pass must not overwrite a newer copy.
fn ensure_pass(namespace: &NamespaceRecord, phases: &[Phase], pass: u64) -> Result<(), Error> {
    let takes_copy = namespace
        .migration
        .as_ref()
        .is_some_and(|migration| phases.contains(&migration.phase()) && pass >= migration.pass);
    if takes_copy {
        return Ok(());
    }
    Err(Error::FailedPrecondition(format!(
        "namespace {} takes no copies of pass {pass}: has another `mainstay migrate` taken over?",
        namespace.name
    )))
}
