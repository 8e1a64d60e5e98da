//! What standalone activities and standalone Nexus operations share: the rows of their runs, the
//! policies for reusing their ids, and retention.
//!
//! Each id is an entity with one row for each run. *Pointer* rows hold a run id. The pointer with
//! the empty id leads to the current run, and the others lead from a start's request id to its run.

use mainstay_api::record::timer_row;
use mainstay_base::{EntityKind, RunId, features};

use crate::Error;
use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::Transaction;

/// How the runs of one kind of entity are stored.
pub(crate) struct StandaloneRuns {
    kind: EntityKind,
    /// What error texts call such an entity.
    noun: &'static str,
    records: Table,
    pointers: Table,
    /// The kind of the timer that erases a run.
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

/// The id of the pointer to the current run. So an empty request id can have no pointer.
const CURRENT: &str = "";

impl StandaloneRuns {
    /// The row of a run's record.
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

    /// Reads the pointer of a request, or [`CURRENT`].
    fn follow(&self, tx: &Transaction<'_>, request_id: &str) -> Result<Option<RunId>, Fault> {
        let Some(value) = tx.get_bytes(&self.pointer(request_id))? else {
            return Ok(None);
        };

        let Ok(run_id) = value.as_ref().try_into() else {
            return Err(Fault(format!(
                "a pointer to an {}: expected 16 bytes, got {}",
                self.noun,
                value.len()
            )));
        };
        Ok(Some(RunId::from_bytes(run_id)))
    }

    /// Parses `run_id`, or looks up the current run if it is empty. `None` if it is malformed or
    /// there is no current run. It does not check that the run exists.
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

    /// The run that an earlier attempt of this request started or joined, if it still exists.
    pub(crate) fn started_by(
        &self,
        tx: &Transaction<'_>,
        request_id: &str,
    ) -> Result<Option<RunId>, Fault> {
        let Some(run) = self.follow(tx, request_id)? else {
            return Ok(None);
        };
        // An empty request id has led to the current run, which it need not have started.
        if request_id == CURRENT {
            return Ok(None);
        }

        let exists = tx.get_bytes(&self.row(run))?.is_some();
        Ok(exists.then_some(run))
    }

    /// Draws the id of a new run, makes it the current one, and links the start's request to it.
    /// The caller writes the run's record.
    pub(crate) fn begin(&self, tx: &mut Transaction<'_>, request_id: &str) -> RunId {
        let run = tx.new_run_id();
        tx.put_bytes(self.pointer(CURRENT), run.to_bytes().to_vec().into());
        self.link(tx, run, request_id);
        run
    }

    /// Adds a pointer from a start request to `run`, so that retries of the request find it.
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

    /// Replaces a run's retention timer with one that is due in `span_ns`, or with none if that is
    /// 0. `due_ns` is the field of the run's record that tracks the timer.
    pub(crate) fn keep_for(
        &self,
        tx: &mut Transaction<'_>,
        run_id: &str,
        due_ns: &mut i64,
        span_ns: i64,
    ) {
        if *due_ns != 0 {
            tx.remove_timer(tx.timer(run_id, self.retention, 0, *due_ns));
            *due_ns = 0;
        }

        if span_ns > 0 {
            *due_ns = tx.now().saturating_add(span_ns);
            tx.add_timer(tx.timer(run_id, self.retention, 0, *due_ns));
        }
    }

    /// The error for a request about the current entity, when it has no such run.
    pub(crate) fn not_found(&self, tx: &Transaction<'_>) -> Error {
        Error::not_found(format!(
            "{} not found for ID: {}",
            self.noun,
            self.kind.id_of(&tx.entity.workflow_id)
        ))
    }
}

/// Whether an id reuse policy lets a new run follow a closed one.
///
/// `policy` is a number, because Temporal has an enum for each kind of entity, all with the same
/// numbers.
pub(crate) fn allows_reuse(policy: i32, has_succeeded: bool) -> bool {
    use mainstay_api::temporal::enums::v1::ActivityIdReusePolicy as Reuse;
    match Reuse::try_from(policy).unwrap_or_default() {
        Reuse::RejectDuplicate => false,
        Reuse::AllowDuplicateFailedOnly => !has_succeeded,
        Reuse::AllowDuplicate | Reuse::Unspecified => true,
    }
}
