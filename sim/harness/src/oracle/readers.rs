//! A read of a shard outside of apply returns a whole list or history, or an error.
//!
//! Each kind of read is repeated under [I/O errors](super::io_errors), and what it returns is compared as text.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstay_api::record::{RunRecord, VisibilityRecord};
use mainstay_base::{Prng, SLOT_COUNT};
use mainstay_engine::EntityKey;
use mainstay_shard::{ListSpace, OrderedPage, PageError, Section, Shard};
use mainstay_storage::{MemoryState, StorageError};
use mainstay_visibility::Query;

use super::io_errors;

type Read<T = String> = Result<T, StorageError>;

const SPACES: [ListSpace; 2] = [ListSpace::Open, ListSpace::Closed];

/// Tries reads of a shard under injected I/O errors: those of settings, of a split, of a random run, and of a random
/// query. Each must fail, or return what it does without the error.
pub(super) fn check(group: u32, shard: &Shard, prng: &mut Prng) -> Read<()> {
    let mut namespaces = Vec::new();
    let mut runs = Vec::new();
    shard.namespaces(&mut |namespace| push(&mut namespaces, namespace.id))?;
    for namespace_id in namespaces {
        for space in SPACES {
            shard.list(&namespace_id, space, None, &mut |row| push(&mut runs, row))?;
        }
    }

    let [run, filter, order] =
        [runs.len().max(1), 5, 5].map(|choices| prng.below(choices as u64) as usize);
    let state = shard.range().0;
    let mut check = |what: &str, read: &dyn Fn(&Shard) -> Read| {
        io_errors::check(what, &*state, prng, &|state| {
            read(&Shard::new(group, state))
        });
    };

    check("reading settings", &settings);
    check("reading rows for a split", &|shard| {
        let empty = Shard::new(group + 1, Arc::new(MemoryState::default()));
        Ok(shard
            .differences(&empty, (0, u32::from(SLOT_COUNT) / 8), &[])?
            .rows
            .len()
            .to_string())
    });

    let Some(run) = runs.get(run) else {
        return Ok(());
    };
    check("reading a run", &|shard| history(shard, run));

    let of_run = format!("RunId = '{}'", run.run_id);
    let filter = [
        "",
        &of_run,
        "WorkflowType = 'planned'",
        "TaskQueue > 'a'",
        "WorkflowId > 'a'",
    ][filter];
    let order = [
        "StartTime",
        "CloseTime DESC",
        "WorkflowId",
        "WorkflowType DESC, RunId",
        "HistoryLength",
    ][order];
    for query in [filter.to_owned(), format!("{filter} ORDER BY {order}")] {
        check(&format!("listing `{query}`"), &|shard| {
            list(shard, &run.namespace_id, query.trim())
        });
    }
    Ok(())
}

/// Collects an item in a visitor, and lets the scan go on.
fn push<T>(all: &mut Vec<T>, item: T) -> bool {
    all.push(item);
    true
}

/// Reads the settings of the cluster and of its tenants.
fn settings(shard: &Shard) -> Read {
    let cluster = (
        shard.members()?,
        shard.replicas()?,
        shard.splits()?,
        shard.serving()?,
        shard.discards()?,
    );
    let backups = (shard.archive()?, shard.last_backup()?, shard.restored()?);
    let tenants = (
        shard.access_keys()?,
        shard.access_settings()?,
        shard.deployments()?,
        shard.nexus_endpoints()?,
    );
    Ok(format!(
        "{cluster:?} {backups:?} {tenants:?} {}",
        shard.complete_index()?
    ))
}

/// Reads a run's record, the second half of its history in both directions, and the state of its workflow. Returns a
/// text by which tries with and without an I/O error are compared.
fn history(shard: &Shard, row: &VisibilityRecord) -> Read {
    let entity = EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
    };
    let run = row.run_id.parse().expect("a listed run has an id");
    let record: RunRecord = shard.run(&entity, run)?.unwrap_or_default();

    let mut batches = Vec::new();
    for is_reverse in [false, true] {
        let end = record.next_event_id;
        shard.history(&entity, run, end / 2, end, is_reverse, &mut |_| {
            push(&mut batches, is_reverse)
        })?;
    }

    let is_suspended = shard
        .suspended_entities()?
        .has(&row.namespace_id, &row.workflow_id)?;
    Ok(format!(
        "{:?} {batches:?} {is_suspended}",
        shard.execution(&entity)?
    ))
}

/// Reads the rows and counts of a query. Returns a text by which tries with and without an I/O error are compared.
fn list(shard: &Shard, namespace_id: &str, query: &str) -> Read {
    let query = &Query::parse_list(query, &BTreeMap::<String, i32>::new()).expect("it is valid");
    let lists = [shard.lists()];
    // The planner is told that every index lookup yields one row, so that it reads nothing itself.
    let plan = &query.plan(&mut |_, _| 1);
    let mut rows = Vec::new();
    let mut counts = vec![lists[0].counts(namespace_id, 0..0)?.len()];

    if let Some(order) = query.order() {
        let page = OrderedPage {
            namespace_id,
            query,
            order,
            plan,
            spaces: &SPACES,
            position: None,
            as_of_ns: None,
            size: 5,
            has: &|_, _: &VisibilityRecord| true,
            is_cancelled: &|| false,
        };
        rows = match page.read(&lists) {
            Err(PageError::Storage(error)) => return Err(error),
            page => page.expect("a first page is not refused").0,
        };
    } else {
        for space in SPACES {
            let section = Section {
                namespace_id,
                space,
                access: &plan.access,
                span: space.span(plan),
            };
            counts.push(lists[0].count(&section, 5)?);
            let mut cursor = lists[0].cursor(&section, None)?;
            while cursor.peek().is_some() {
                rows.extend(cursor.take()?);
            }
        }
    }

    Ok(format!(
        "{counts:?} {:?}",
        Vec::from_iter(rows.iter().map(|row| &row.run_id))
    ))
}
