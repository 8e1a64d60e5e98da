//! KeepRun, which keeps one run beyond its retention, and the read of when a run is deleted.

use std::sync::Arc;

use mainstay_api::log::{KeepRun, Reply};
use mainstay_api::{admin, record};
use mainstay_base::sometimes;

use crate::state::convert::time;
use crate::state::run::Run;
use crate::state::store::{EntityKey, Fault, Store};
use crate::state::transaction::Transaction;
use crate::state::{retention, run_clock};
use crate::{ApplyResult, Context, Error, Stop, empty};

/// Handles `KeepRun`. Its time replaces that of an earlier one, and never shortens the retention that the run has by itself.
pub(crate) fn keep(tx: &mut Transaction<'_>, command: &KeepRun) -> ApplyResult<Reply> {
    let mut run = Run::load(tx, &command.run_id)?;
    if run.record.is_deleted {
        let text = "the run was deleted, and stays only until its callbacks are delivered";
        return Err(Error::not_found(text).into());
    }
    sometimes!(!run.is_open(), "retention: closed run kept or released");

    // So far only the timer of an ordinary closed run has said when its retention ends. That of an open run is 0.
    let timer_ns = run.record.retention_timer_ns;
    let stored = run.record.retention.get_or_insert_with(|| {
        Box::new(record::RunRetention {
            end_ns: timer_ns,
            callbacks_end_ns: timer_ns,
            kept_until_ns: 0,
        })
    });
    stored.kept_until_ns = command.until_ns.max(0);
    retention::rearm(tx, &mut run.record);

    run.mark_listed();
    run.save_uncounted(tx);
    // The run must not skip time after this command: that writes an event, which the copy of a migration must not get.
    tx.clocked.clear();
    Ok(empty())
}

/// Reads when a run is deleted, in the shard's time. An empty run id means the current run.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such run.
pub fn read_retention(
    store: &dyn Store,
    entity: &EntityKey,
    run_id: &str,
) -> Result<Result<admin::RunRetention, Error>, Fault> {
    let tx = Transaction::new(Context::of_reader(), store, Arc::new(entity.clone()));
    let record = match Run::load(&tx, run_id) {
        Ok(run) => run.record,
        Err(Stop::Refused(error)) => return Ok(Err(error)),
        Err(Stop::Broken(fault)) => return Err(fault),
    };

    let in_shard_time = |run_ns: i64| match run_ns {
        0 => None,
        _ => time(run_clock::shard_ns(&record, run_ns)),
    };
    Ok(Ok(admin::RunRetention {
        run_id: record.run_id.clone(),
        delete_time: in_shard_time(record.retention_timer_ns),
        kept_until_time: time(retention::kept_until_ns(&record)),
        give_up_time: in_shard_time(retention::give_up_ns(&record)),
    }))
}
