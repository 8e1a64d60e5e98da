//! The limits on the memos of commands, and on those of their blobs that Temporal does not check.
//!
//! Such a blob only fails the workflow task, where a large input terminates the run: on Temporal the workflow would go on, and
//! here it does once the limit is raised. What a run only passes on from its own start is never too large.

use mainstay_api::temporal::common::v1::{Header, Memo};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::WorkflowExecutionStartedEventAttributes as StartedAttributes;
use mainstay_base::features;

use super::{CommandResult, Completion, Rejection, size_of};
use crate::workflow::lifecycle;

impl Completion<'_, '_> {
    /// Whether a blob of this size is refused, if it is of a kind that older feature levels do not check.
    pub(super) fn is_blob_too_large(&self, size: usize) -> bool {
        self.tx.has(features::LIMITS_ON_EVERY_WAY_IN)
            && size as u64 > self.tx.context.limits.blob_size
    }

    /// Fails the task if the blob `what` exceeds both the limit and its counterpart in the run's Started event, whose size
    /// `inherited_size` returns.
    pub(super) fn check_blob(
        &self,
        cause: Cause,
        size: usize,
        what: &str,
        inherited_size: fn(&StartedAttributes) -> usize,
    ) -> CommandResult<()> {
        if !self.is_blob_too_large(size) {
            return Ok(());
        }
        if size <= inherited_size(&lifecycle::started_attributes(self.tx, self.run)?) {
            return Ok(());
        }

        let limit = self.tx.context.limits.blob_size;
        let text = format!("{what} exceeds size limit. Length={size} Limit={limit}");
        Err(Rejection::Bad(cause, text))
    }

    /// Like [`Self::check_blob`], for a header. SDKs pass the workflow's header on to all that it starts.
    pub(super) fn check_header(
        &self,
        cause: Cause,
        header: Option<&Header>,
        what: &str,
    ) -> CommandResult<()> {
        self.check_blob(cause, size_of(header), what, |started| {
            size_of(started.header.as_ref())
        })
    }

    /// Rejects a command whose memo `what` exceeds the limit. That terminates the run, unless its own memo is above the
    /// limit already. Such a run may keep and pass on a memo that is no larger, and for a larger one only its task fails.
    pub(super) fn check_memo(
        &self,
        cause: Cause,
        memo: Option<&Memo>,
        what: &str,
    ) -> CommandResult<()> {
        let size = size_of(memo);
        let limit = self.tx.context.limits.run.memo_size as usize;
        if size <= limit {
            return Ok(());
        }

        let text = format!("{what} exceeds size limit.");
        let own_size = size_of(self.run.details(self.tx).memo.as_ref());
        let is_above_already = own_size > limit && self.tx.has(features::LIMITS_ON_EVERY_WAY_IN);
        if !is_above_already {
            return Err(Rejection::Fatal(cause, text));
        }
        if size > own_size {
            return Err(Rejection::Bad(cause, text));
        }
        Ok(())
    }
}
