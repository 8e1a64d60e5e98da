//! `mainstay data history`: a history from the disk of a stopped node, as `temporal workflow show -o json` prints it
//! and SDKs replay it. It also names its namespace, for `workflow import`.

use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_base::{RunId, Slot};
use mainstay_consensus::offline;
use mainstay_engine::{EntityKey, Table};
use mainstay_http::Events;
use mainstay_storage::LogStore;
use prost::Message;

use super::HistoryFlags;
use crate::Failure;
use crate::client::LOCAL_NAMESPACE;
use crate::client::profile::NAMESPACE;
use crate::data_dir::offline::OfflineDirectory;
use crate::output::{print, printable, printable_json, tell};

pub fn run(flags: &HistoryFlags) -> Result<(), Failure> {
    let held = OfflineDirectory::take(&flags.data.directory, false)?;
    let unreadable = |error| held.unreadable(error);
    let log = held.log().map_err(unreadable)?;
    let rows = held.rows(Some(&log as &dyn LogStore)).map_err(unreadable)?;
    let workflow_id = printable(&flags.workflow_id);
    let find = |namespace: &str| {
        let entity = EntityKey {
            namespace_id: rows.namespace(namespace)?.id,
            workflow_id: flags.workflow_id.clone(),
        };
        let group = rows
            .placement
            .group_of(Slot::of(&entity.namespace_id, &entity.workflow_id).get());
        let execution = rows.shard(group).execution(&entity).map_err(unreadable)?;
        let missing = || {
            format!(
                "namespace {} has no workflow {workflow_id} in this directory",
                printable(namespace)
            )
        };
        let run_id = flags
            .run_id
            .clone()
            .or(execution.map(|found| found.current_run_id))
            .ok_or_else(missing)?;
        Ok::<_, Failure>((namespace.to_owned(), entity, group, run_id))
    };
    let typed = flags.namespace.typed();
    let (namespace, entity, group, run_id) = match (typed, std::env::var(NAMESPACE)) {
        // Earlier releases did not read the variable, and scripts set it for the import that follows.
        (None, Ok(name)) if !name.is_empty() => find(&name).or_else(|missing| {
            let found = find(LOCAL_NAMESPACE).map_err(|_| missing.clone())?;
            tell(format_args!(
                "warning: {missing}; this history is from namespace {LOCAL_NAMESPACE}"
            ));
            Ok::<_, Failure>(found)
        })?,
        (typed, _) => find(typed.unwrap_or(LOCAL_NAMESPACE))?,
    };
    let shard = rows.shard(group);
    let run: RunId = run_id
        .parse()
        .map_err(|_| format!("--run-id {run_id} is not a run id"))?;
    if shard.run(&entity, run).map_err(unreadable)?.is_none() {
        return Err(format!(
            "workflow {workflow_id} has no run {run_id} in this directory"
        ));
    }
    let events = Events::new()?;
    let (mut separator, mut failed) = ("{\"events\":[\n", None);
    let read = shard.history(&entity, run, 1, i64::MAX, false, &mut |(_, batch)| {
        for event in batch.events {
            match events.json(event) {
                Ok(json) => print(format_args!(
                    "{separator}{}",
                    printable_json(&String::from_utf8_lossy(&json))
                )),
                Err(error) => failed = Some(error),
            }
            separator = ",\n";
        }
        failed.is_none()
    });
    // What had arrived while a worker had a workflow task comes into history behind its answer.
    let waiting =
        read.and_then(|()| shard.records_of::<HistoryEvent>(&entity, Table::Buffered, Some(run)));
    separator = "\n],\"waiting\":[\n";
    for (_, event) in waiting.iter().flatten() {
        let json = events.json(event.encode_to_vec().into())?;
        print(format_args!(
            "{separator}{}",
            printable_json(&String::from_utf8_lossy(&json))
        ));
        separator = ",\n";
    }
    print(format_args!(
        "\n],\"namespace\":{}}}\n",
        serde_json::Value::from(namespace)
    ));
    waiting.map_err(unreadable)?;
    let stand = offline::stand(&log, group).map_err(unreadable)?;
    if !held.is_single() && stand.committed < stand.last {
        tell(
            "the end of this shard's log may not have been committed when the node stopped: \
             if other nodes are there, ask them for the newest events",
        );
    }
    failed.map_or(Ok(()), |error| {
        Err(format!(
            "the history ends early, since an event cannot be read: {error}"
        ))
    })
}
