//! The limits on ids, names and memos that an operator can set for a namespace.
//!
//! They apply to what a request creates. What exists already may be above them, and stays within reach of all calls.

use mainstay_api::temporal::common::v1::Memo;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_base::features;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_engine::Error;
use prost::Message;

use crate::Config;
use crate::status::{CallResult, Refusal, invalid};
use crate::validate::sizes::Blobs;
use crate::validate::{self, message_size, task_queue};

impl Blobs {
    /// The longest id or name that a request may give to a workflow, or to something in one.
    pub fn id_length(self) -> usize {
        self.limits.run.id_length as usize
    }

    /// The longest id that an existing workflow is expected to have. It does not fall with the limit.
    pub fn existing_id_length(self) -> usize {
        self.id_length().max(ID_LENGTH_MAX)
    }

    /// Checks the size of a memo.
    pub fn memo(self, memo: Option<&Memo>) -> CallResult<()> {
        if memo.is_some_and(|memo| memo.encoded_len() > self.limits.run.memo_size as usize) {
            return Err(invalid("Memo size exceeds limit."));
        }
        Ok(())
    }

    /// Checks and normalises the task queue of a new workflow.
    pub fn workflow_queue(self, queue: &mut Option<TaskQueue>) -> CallResult<()> {
        task_queue::normalise_target(queue)?;

        let name = queue.as_ref().map_or("", |queue| &queue.name);
        task_queue::length(name, self.limits.run.lasting_id_length())
    }

    /// Whether the feature level checks the fields that earlier releases took at any size.
    pub fn checks_every_field(self) -> bool {
        self.level >= features::LIMITS_ON_EVERY_WAY_IN
    }

    /// The refusal of a call about an existing workflow; see [`explain_missing`].
    pub fn explain_missing_workflow(self, refusal: Refusal, workflow_id: &str) -> Refusal {
        let length_check = validate::workflow_id(workflow_id, self.existing_id_length());
        explain_missing(refusal, length_check)
    }
}

/// Replaces "not found" by the failure of `length_check`, the check of the id that was not found.
///
/// Temporal checks such an id first. Here that would lock out what was created under a higher limit.
pub(crate) fn explain_missing(refusal: Refusal, length_check: CallResult<()>) -> Refusal {
    match (refusal, length_check) {
        (Refusal::Error(Error::NotFound(_)), Err(too_long)) => too_long,
        (refusal, _) => refusal,
    }
}

/// Whether a limit of runs is raised for a namespace, which the feature level does not allow yet.
pub(crate) fn is_held_down(config: &Config, namespace: &str, level: u32) -> bool {
    level < features::CONFIGURED_RUN_LIMITS && config.limits_of(namespace).run.is_any_raised()
}

/// Adds to a refusal at a limit that the configured limits of runs wait for a feature level.
///
/// Most of these refusals are results of log entries, which older feature levels fix to the letter. So only their
/// words tell them from others. A mistake costs no more than a superfluous hint.
pub(crate) fn with_level_hint(mut refusal: Refusal) -> Refusal {
    if let Refusal::Error(
        Error::InvalidArgument(message)
        | Error::FailedPrecondition(message)
        | Error::ResourceExhausted {
            cause: ResourceExhaustedCause::ConcurrentLimit | ResourceExhaustedCause::BusyWorkflow,
            message,
        },
    ) = &mut refusal
    {
        let is_at_limit = ["limit", "maximum allowed", "history is full"]
            .iter()
            .any(|words| message.contains(words));
        if is_at_limit {
            let hint = message_size::needs_level_of(features::CONFIGURED_RUN_LIMITS);
            *message = format!("{}. {hint}", message.trim_end_matches('.'));
        }
    }
    refusal
}
