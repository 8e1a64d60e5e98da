//! `mainstay data history`: a history from the disk of a stopped node, as `temporal workflow show -o json` prints it
//! and SDKs replay it. It also names its namespace, for `workflow import`.

use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_base::{RunId, Slot};
use mainstay_consensus::offline;
use mainstay_engine::{EntityKey, Table};
use mainstay_storage::LogStore;
use prost::Message;

use super::HistoryFlags;
use super::error::HistoryError;
use crate::client::LOCAL_NAMESPACE;
use crate::client::profile::NAMESPACE;
use crate::data_dir::offline::{OfflineDirectory, Rows};
use crate::output::{HistoryPrinter, print, tell};

/// The run that the flags ask for, and where it is stored.
struct RunLocation {
    namespace: String,
    entity: EntityKey,
    group: u32,
    /// The flag's value, which is not checked yet, or else the id of the current run.
    run_id: String,
}

/// Prints the history of one run.
pub fn run(flags: &HistoryFlags) -> Result<(), HistoryError> {
    // The lock is shared, since this only reads.
    let directory = OfflineDirectory::take(&flags.data.directory, false)?;
    let unreadable = |error| directory.unreadable(error);
    let log = directory.log().map_err(unreadable)?;
    let rows = directory
        .rows(Some(&log as &dyn LogStore))
        .map_err(unreadable)?;

    let RunLocation {
        namespace,
        entity,
        group,
        run_id,
    } = locate(flags, &directory, &rows)?;
    let shard = rows.shard(group);
    let Ok(run) = run_id.parse::<RunId>() else {
        return Err(HistoryError::InvalidRunId { run_id });
    };
    if shard.run(&entity, run).map_err(unreadable)?.is_none() {
        return Err(HistoryError::NoRun {
            workflow_id: flags.workflow_id.clone(),
            run_id,
        });
    }

    // All events are read, oldest first, and printed as they come.
    let mut printer = HistoryPrinter::begin(print)?;
    let read = shard.history(&entity, run, 1, i64::MAX, false, &mut |(_, batch)| {
        for event in batch.events {
            printer.event(event);
        }
        !printer.has_failed()
    });

    // Events that arrived while a worker had a workflow task are buffered, and enter the history after its answer.
    let buffered =
        read.and_then(|()| shard.records_of::<HistoryEvent>(&entity, Table::Buffered, Some(run)));
    for (_, event) in buffered.iter().flatten() {
        printer.waiting_event(event.encode_to_vec().into());
    }

    let printed = printer.finish(Some(&namespace));
    buffered.map_err(unreadable)?;

    let log_state = offline::stand(&log, group).map_err(unreadable)?;
    if !directory.is_single() && log_state.committed < log_state.last {
        tell(
            "the end of this shard's log may not have been committed when the node stopped: \
             if other nodes are there, ask them for the newest events",
        );
    }

    Ok(printed?)
}

/// Finds the workflow in the namespace of the flag, or else of the environment, or else in the default one.
fn locate(
    flags: &HistoryFlags,
    directory: &OfflineDirectory,
    rows: &Rows,
) -> Result<RunLocation, HistoryError> {
    let find = |namespace: &str| locate_in(namespace, flags, directory, rows);

    if let Some(namespace) = flags.namespace.typed() {
        return find(namespace);
    }
    let Some(namespace) = std::env::var(NAMESPACE)
        .ok()
        .filter(|name| !name.is_empty())
    else {
        return find(LOCAL_NAMESPACE);
    };

    // Earlier releases did not read the variable, and scripts set it for the import that follows. So the default
    // namespace is tried too.
    find(&namespace).or_else(|missing| {
        let Ok(location) = find(LOCAL_NAMESPACE) else {
            return Err(missing);
        };
        tell(format_args!(
            "warning: {missing}; this history is from namespace {LOCAL_NAMESPACE}"
        ));
        Ok(location)
    })
}

/// Finds the workflow in one namespace.
fn locate_in(
    namespace: &str,
    flags: &HistoryFlags,
    directory: &OfflineDirectory,
    rows: &Rows,
) -> Result<RunLocation, HistoryError> {
    let entity = EntityKey {
        namespace_id: rows.namespace(namespace)?.id,
        workflow_id: flags.workflow_id.clone(),
    };
    let slot = Slot::of(&entity.namespace_id, &entity.workflow_id);
    let group = rows.placement.group_of(slot.get());

    let execution = rows
        .shard(group)
        .execution(&entity)
        .map_err(|error| directory.unreadable(error))?;
    let current_run_id = execution.map(|execution| execution.current_run_id);
    let Some(run_id) = flags.run_id.clone().or(current_run_id) else {
        return Err(HistoryError::NoWorkflow {
            namespace: namespace.to_owned(),
            workflow_id: entity.workflow_id,
        });
    };

    Ok(RunLocation {
        namespace: namespace.to_owned(),
        entity,
        group,
        run_id,
    })
}
