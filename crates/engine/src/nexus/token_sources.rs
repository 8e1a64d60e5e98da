//! The source of an operation's token, in a run that a reset or an import has rebuilt from a history.
//!
//! The source decides whether a cancellation may be sent (`mainstay_nexus::operation_token`). It is in the operation's
//! row, and no event records it.

use mainstay_api::record::NexusTokenSource;
use mainstay_api::record::nexus_token_source::Source;
use mainstay_base::{RunId, features};

use crate::nexus::in_workflow;
use crate::state::run::Run;
use crate::state::run_clock;
use crate::state::store::Fault;
use crate::state::transaction::Transaction;

/// Records for each started operation of a rebuilt run where its token came from, so that a cancellation sends the
/// token only to the handler that gave it. `base` is the run that was reset, and `None` for an import.
pub(crate) fn restore(
    tx: &mut Transaction<'_>,
    run: &Run,
    base: Option<RunId>,
) -> Result<(), Fault> {
    if !tx.has(features::TOKEN_SOURCES) {
        return Ok(());
    }

    for mut operation in in_workflow::all(tx, run)? {
        if operation.started_ns == 0 {
            continue;
        }

        // The base has a row only if the operation had not ended there.
        let in_base = match base {
            Some(base) => in_workflow::find(tx, base, operation.scheduled_event_id)?,
            None => None,
        };
        let original = in_base.filter(|original| {
            original.request_id == operation.request_id && original.token == operation.token
        });

        operation.token_source = if let Some(original) = original {
            original.token_source
        } else {
            // The token is known only from the history, and is trusted if the endpoint has not changed since the start.
            // A run's clock may have skipped time, so the earlier of the two readings is the safe one.
            let shard_ns = run_clock::shard_ns(&run.record, operation.started_ns);
            Some(NexusTokenSource {
                source: Some(Source::HistoryNs(shard_ns.min(operation.started_ns))),
            })
        };
        in_workflow::put(tx, run, &operation);
    }
    Ok(())
}
