//! What standalone activities and Nexus operations share: the rows of their runs, the policies of their ids, and retention.
//!
//! An id is an entity with one row for each run. *Pointer* rows lead to a run: that with the empty id to the current one, the others
//! from the id of a request that started it.

use mainstay_api::record::timer_row;
use mainstay_base::{EntityKind, RunId, features};

use crate::Error;
use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::Transaction;

/// How the runs of one kind of entity are stored.
pub(crate) struct StandaloneRuns {
    kind: EntityKind,
    /// In errors.
    noun: &'static str,
    records: Table,
    pointers: Table,
    retention: timer_row::Kind,
    /// The feature level from which requests have pointers.
    requests_since: u32,
}

pub(crate) const ACTIVITIES: StandaloneRuns = StandaloneRuns {
    kind: EntityKind::Activity,
    noun: "activity",
    records: Table::StandaloneActivity,
    pointers: Table::StandaloneActivityRun,
    retention: timer_row::Kind::Retention,
    requests_since: features::ACTIVITY_START_REQUESTS,
};

pub(crate) const OPERATIONS: StandaloneRuns = StandaloneRuns {
    kind: EntityKind::NexusOperation,
    noun: "operation",
    records: Table::StandaloneOperation,
    pointers: Table::StandaloneOperationRun,
    retention: timer_row::Kind::StandaloneRetention,
    requests_since: features::NEXUS,
};

const CURRENT: &str = "";

impl StandaloneRuns {
    pub(crate) fn row(&self, run: RunId) -> Row {
        Row {
            table: self.records,
            run: None,
            id: run.to_bytes().to_vec(),
        }
    }

    fn pointer(&self, request_id: &str) -> Row {
        Row {
            table: self.pointers,
            run: None,
            id: request_id.as_bytes().to_vec(),
        }
    }

    fn follow(&self, tx: &Transaction<'_>, request_id: &str) -> Result<Option<RunId>, Fault> {
        let Some(id) = tx.get_bytes(&self.pointer(request_id))? else {
            return Ok(None);
        };
        let damaged = |_| {
            Fault(format!(
                "a pointer to an {}: expected 16 bytes, got {}",
                self.noun,
                id.len()
            ))
        };
        Ok(Some(RunId::from_bytes(
            id.as_ref().try_into().map_err(damaged)?,
        )))
    }

    /// The run that a caller means: the current one if `run_id` is empty.
    pub(crate) fn resolve(
        &self,
        tx: &Transaction<'_>,
        run_id: &str,
    ) -> Result<Option<RunId>, Fault> {
        if run_id.is_empty() {
            self.follow(tx, CURRENT)
        } else {
            Ok(run_id.parse().ok())
        }
    }

    /// The run that an earlier attempt of this request has started.
    pub(crate) fn started_by(
        &self,
        tx: &Transaction<'_>,
        request_id: &str,
    ) -> Result<Option<RunId>, Fault> {
        let Some(run) = self
            .follow(tx, request_id)?
            .filter(|_| request_id != CURRENT)
        else {
            return Ok(None);
        };
        Ok(tx.get_bytes(&self.row(run))?.map(|_| run))
    }

    /// Makes a new run the current one.
    pub(crate) fn begin(&self, tx: &mut Transaction<'_>, request_id: &str) -> RunId {
        let run = tx.new_run_id();
        tx.put_bytes(self.pointer(CURRENT), run.to_bytes().to_vec().into());
        self.link(tx, run, request_id);
        run
    }

    /// Retries of this request get this run.
    pub(crate) fn link(&self, tx: &mut Transaction<'_>, run: RunId, request_id: &str) {
        if request_id != CURRENT && tx.has(self.requests_since) {
            tx.put_bytes(self.pointer(request_id), run.to_bytes().to_vec().into());
        }
    }

    /// Removes the pointers to a run. Those that lead to a later run stay.
    pub(crate) fn unlink<'a>(
        &self,
        tx: &mut Transaction<'_>,
        run: RunId,
        request_ids: impl IntoIterator<Item = &'a String>,
    ) -> Result<(), Fault> {
        for request_id in request_ids.into_iter().map(String::as_str).chain([CURRENT]) {
            if self.follow(tx, request_id)? == Some(run) {
                tx.delete(self.pointer(request_id));
            }
        }
        Ok(())
    }

    /// Has a run erased after `span_ns`, or never if that is 0. `due_ns` is where its record keeps the timer.
    pub(crate) fn keep_for(
        &self,
        tx: &mut Transaction<'_>,
        run_id: &str,
        due_ns: &mut i64,
        span_ns: i64,
    ) {
        if *due_ns != 0 {
            tx.remove_timer(tx.timer(run_id, self.retention, 0, std::mem::take(due_ns)));
        }
        if span_ns > 0 {
            *due_ns = tx.now().saturating_add(span_ns);
            tx.add_timer(tx.timer(run_id, self.retention, 0, *due_ns));
        }
    }

    pub(crate) fn not_found(&self, tx: &Transaction<'_>) -> Error {
        Error::not_found(format!(
            "{} not found for ID: {}",
            self.noun,
            self.kind.id_of(&tx.entity.workflow_id)
        ))
    }
}

/// Whether a new run may follow a closed one. Temporal has an enum of reuse policies for each kind, all with the same numbers.
pub(crate) fn allows_reuse(policy: i32, has_succeeded: bool) -> bool {
    use mainstay_api::temporal::enums::v1::ActivityIdReusePolicy as Reuse;
    match Reuse::try_from(policy).unwrap_or_default() {
        Reuse::RejectDuplicate => false,
        Reuse::AllowDuplicateFailedOnly => !has_succeeded,
        Reuse::AllowDuplicate | Reuse::Unspecified => true,
    }
}
