//! Brings the copy of one run up to date, and those of the runs that must agree with it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use mainstay_api::log::{RunCopy, import_copy::Change};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{ParentClosePolicy, WorkflowExecutionStatus as Status};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::workflow::v1::{WorkflowExecutionExtendedInfo, WorkflowExecutionInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::limits::IMPORT_SIZE_MAX;
use mainstay_base::sync::lock;
use mainstay_base::{Reason, sometimes};
use prost::Message;
use tonic::Code;

use crate::run_checks::{self, Obstacle, SKIP_OR_END};
use crate::server::{Server, call, found, request};
use crate::target_limits::RAISE_SETTING;
use crate::tries::{READ_AGAIN_AFTER, Setback, Tries};
use crate::{Error, Migration, Result};

/// The most relatives that are followed from one listed run. It bounds the stack, and ends a cycle in
/// what the source says.
pub(crate) const RELATIVES_MAX: usize = 10_000;

/// Names a run. An empty run id means the workflow's current run.
pub(crate) fn execution(workflow_id: &str, run_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: run_id.into(),
    }
}

/// A run as DescribeWorkflowExecution shows it, with the parts that are always needed taken out of
/// their options.
pub(crate) struct Run {
    pub(crate) id: WorkflowExecution,
    pub(crate) info: WorkflowExecutionInfo,
    pub(crate) extended: WorkflowExecutionExtendedInfo,
    pub(crate) description: api::DescribeWorkflowExecutionResponse,
}

impl Run {
    pub(crate) fn new(
        workflow_id: &str,
        description: api::DescribeWorkflowExecutionResponse,
    ) -> Box<Self> {
        let info = description
            .workflow_execution_info
            .clone()
            .unwrap_or_default();
        let run_id = info.execution.clone().unwrap_or_default().run_id;
        Box::new(Self {
            id: execution(workflow_id, &run_id),
            info,
            extended: description
                .workflow_extended_info
                .clone()
                .unwrap_or_default(),
            description,
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.info.status(), Status::Running | Status::Paused)
    }

    /// The id of the workflow at the root of the run's family. If the server does not record it, that of
    /// the parent, or else the run's own.
    pub(crate) fn root_id(&self) -> &str {
        let root = self
            .info
            .root_execution
            .as_ref()
            .filter(|root| !root.workflow_id.is_empty());
        &root
            .or(self.info.parent_execution.as_ref())
            .unwrap_or(&self.id)
            .workflow_id
    }

    /// Differs between a run and its copy if the run has changed since. Mainstay does not count heartbeats as transitions.
    fn fingerprint(&self) -> impl PartialEq {
        let pending = self
            .description
            .pending_activities
            .iter()
            .filter(|_| self.is_open());
        let heartbeat_ns = pending
            .map(|activity| mainstay_api::time::time_ns(activity.last_heartbeat_time.as_ref()))
            .fold(0, i64::max);
        (
            &self.id,
            self.info.status,
            self.info.history_length,
            self.info.state_transition_count,
            heartbeat_ns,
        )
    }
}

impl Server {
    /// Describes a run. `None` if it does not exist. An empty run id means the current run.
    pub(crate) async fn describe(&self, run: &WorkflowExecution) -> Result<Option<Box<Run>>> {
        let description = found(
            call!(
                self,
                api::DescribeWorkflowExecutionRequest {
                    execution: Some(run.clone())
                }
            )
            .await,
        )?;
        Ok(description.map(|description| Run::new(&run.workflow_id, description)))
    }

    /// Reads as many events of a run as its description counts, or fewer if they exceed `bytes_max`. The server may
    /// return further events that are not stored yet, and those are left out.
    pub(crate) async fn history(&self, run: &Run, bytes_max: usize) -> Result<Vec<Bytes>> {
        let request = request!(
            self,
            api::GetWorkflowExecutionHistoryRequest {
                execution: Some(run.id.clone()),
                skip_archival: true
            }
        );
        let mut listed = self.list(request);

        let mut events = Vec::new();
        let mut bytes = 0;
        while (events.len() as i64) < run.info.history_length
            && bytes <= bytes_max
            && let Some(event) = listed.try_next().await?
        {
            // Even an empty event takes memory.
            bytes += event.len().max(size_of::<Bytes>());
            events.push(event);
        }
        Ok(events)
    }
}

/// Decodes events. Those that cannot be decoded are skipped here, and refused by the engine's check.
pub(crate) fn decoded(events: &[Bytes]) -> impl Iterator<Item = HistoryEvent> + Send {
    events
        .iter()
        .filter_map(|event| HistoryEvent::decode(event.clone()).ok())
}

/// How runs are copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// The source works. What is busy is left for later.
    Ahead,
    /// Only timers change the source. What is busy is awaited until this uptime.
    Final(Duration),
}

/// What [`Migration::copy_run`] has found.
#[derive(Default)]
pub(crate) struct CopyResult {
    /// Whether a workflow was new to the target.
    pub(crate) has_new_workflow: bool,
    /// Whether the run that was asked for is closed or deleted at the source.
    pub(crate) has_ended: bool,
}

/// What an attempt to copy a run learns on its way.
#[derive(Default)]
struct Seen {
    /// The runs that must be looked at because of it.
    relatives: Vec<WorkflowExecution>,
    /// Whether it is closed or deleted at the source.
    has_ended: bool,
}

/// The result of one attempt to copy a run.
enum Outcome {
    /// Nothing more is to be done for this run.
    Done {
        /// Whether the final pass has copied the first run of a workflow that the target lacked.
        is_new_workflow: bool,
    },
    /// The target still has this run of the same workflow as open.
    Behind(WorkflowExecution),
    /// The run cannot be copied now.
    Stopped(Obstacle),
}

impl Migration {
    /// Whether the user has chosen to leave this run's family at the source.
    pub(crate) fn is_skipped(&self, run: &Run) -> bool {
        // A run that was damaged when it was skipped is named by its own id.
        lock(&self.record)
            .skipped_roots
            .iter()
            .any(|root| root == run.root_id() || *root == run.id.workflow_id)
    }

    /// Describes the target's copy of a run. A dry run has no copies.
    pub(crate) async fn copy_of(&self, run: &WorkflowExecution) -> Result<Option<Box<Run>>> {
        if self.options.is_dry_run {
            Ok(None)
        } else {
            self.target.describe(run).await
        }
    }

    /// Brings the target's copy of a run up to date, and then those of its relatives that must agree with it, such as
    /// its parent, children and successor. A run that cannot be copied becomes a blocker, which keeps the migration's
    /// next phase from beginning.
    pub(crate) async fn copy_run(
        &self,
        first: WorkflowExecution,
        pass: Pass,
    ) -> Result<CopyResult> {
        // The runs that are still to be copied, each with its earlier tries.
        let mut stack = vec![(first.clone(), Tries::default())];
        let mut result = CopyResult::default();
        let mut followed = 0;

        while let Some((run, tries)) = stack.pop() {
            // A pass ahead runs while the source still works, and leaves busy runs for later. The final one waits.
            let may_wait = match pass {
                Pass::Ahead => false,
                Pass::Final(deadline) => {
                    self.host.uptime() < deadline || tries.outlast(Setback::Busy)
                }
            };

            let mut seen = Seen::default();
            let outcome = match Box::pin(self.try_copy(&run, pass, &mut seen)).await {
                Err(error) if error.is_damage() && tries.outlast(Setback::FailedRead) => {
                    self.host.sleep(READ_AGAIN_AFTER.get()).await;
                    stack.push((run, tries.after(Setback::FailedRead)));
                    continue;
                }
                Err(error) if error.is_damage() => {
                    Box::pin(self.give_up_damaged(&run, &error, pass, &mut seen)).await?
                }
                outcome => outcome.map_err(|error| error.about(&run.workflow_id))?,
            };
            if run == first {
                result.has_ended = seen.has_ended;
            }

            match outcome {
                Outcome::Done { is_new_workflow } => result.has_new_workflow |= is_new_workflow,
                // The target still has the run `stale` of this workflow as open, so that one is copied first.
                Outcome::Behind(stale) if tries.outlast(Setback::OpenPredecessor) => {
                    sometimes!("migration: predecessor copied first");
                    let tries = tries.after(Setback::OpenPredecessor);
                    stack.push((run.clone(), tries));
                    stack.push((stale, tries.of_predecessor()));
                }
                // The final pass will come back to it.
                Outcome::Behind(_) | Outcome::Stopped(Obstacle::Busy(_)) if pass == Pass::Ahead => {
                }
                Outcome::Behind(stale) => {
                    self.block(
                        "workflow",
                        &run.workflow_id,
                        &format!("its run {} is still open at the target", stale.run_id),
                        SKIP_OR_END,
                    );
                }
                Outcome::Stopped(Obstacle::Busy(_)) if may_wait => {
                    sometimes!("migration: busy run read again");
                    self.host.sleep(READ_AGAIN_AFTER.get()).await;
                    stack.push((run.clone(), tries.after(Setback::Busy)));
                }
                Outcome::Stopped(Obstacle::Busy(problem)) => {
                    self.block(
                        "workflow",
                        &run.workflow_id,
                        problem,
                        "see that its workers are stopped, and repeat the command; or --skip it",
                    );
                }
                Outcome::Stopped(Obstacle::AboveLimit(problem)) => {
                    let remedy = format!("{RAISE_SETTING}; or {SKIP_OR_END}");
                    self.block("workflow", &run.workflow_id, &problem, &remedy);
                }
                Outcome::Stopped(Obstacle::Inherited(problem)) => {
                    let remedy = "wait until the workflow has ended and its callbacks are delivered, or leave it behind with --skip";
                    self.block("workflow", &run.workflow_id, &problem, remedy);
                }
                Outcome::Stopped(Obstacle::Lasting(problem)) => {
                    self.block("workflow", &run.workflow_id, &problem, SKIP_OR_END)
                }
            }

            let relatives = seen.relatives;
            followed += relatives.len();
            if followed > RELATIVES_MAX && !relatives.is_empty() {
                self.block(
                    "workflow",
                    &run.workflow_id,
                    &format!("over {RELATIVES_MAX} of its relatives were not copied yet"),
                    "repeat the command",
                );
            } else {
                stack.extend(
                    relatives
                        .into_iter()
                        .map(|relative| (relative, Tries::default())),
                );
            }
        }
        Ok(result)
    }

    /// Handles a run that the source keeps failing to read. An open one is a blocker unless it is skipped, and a closed one
    /// is left out.
    async fn give_up_damaged(
        &self,
        requested: &WorkflowExecution,
        error: &Error,
        pass: Pass,
        seen: &mut Seen,
    ) -> Result<Outcome> {
        sometimes!("migration: damaged run");
        let nothing_to_do = Outcome::Done {
            is_new_workflow: false,
        };
        let run = match self.describe_damaged(requested).await? {
            Some(run) => run,
            // The current run of a relative. Lists name it by its run id, and then it is dealt with.
            None if requested.run_id.is_empty() => return Ok(nothing_to_do),
            None => Run::unknown(requested),
        };
        let id = &run.id.workflow_id;
        let problem = format!("the source cannot read its run {}: {error}", run.id.run_id);

        if !self.is_skipped(&run) {
            if run.is_open() {
                let remedy = "leave it behind with --skip, or terminate or delete it at the source";
                self.block("workflow", id, &problem, remedy);
                return Ok(nothing_to_do);
            }

            seen.has_ended = true;
            let remedy =
                "none is needed: it has closed, and is left out. No id reuse policy will see it";
            self.warn("workflow", id, &problem, remedy);
        }

        let copy = self.copy_of(&run.id).await?;
        self.remove_open(copy.as_deref(), pass, seen).await
    }

    /// Removes a copy that is open, which closes it for its relatives.
    async fn remove_open(
        &self,
        copy: Option<&Run>,
        pass: Pass,
        seen: &mut Seen,
    ) -> Result<Outcome> {
        let copy = copy.filter(|copy| copy.is_open());
        if let Some(copy) = copy
            && pass != Pass::Ahead
        {
            let children = copy.description.pending_children.iter();
            seen.relatives.extend(copy.info.parent_execution.clone());
            seen.relatives
                .extend(children.map(|child| execution(&child.workflow_id, "")));
        }
        self.remove(copy).await
    }

    /// Makes one attempt to bring the target's copy of a run up to date. An empty run id in `requested` means the
    /// workflow's current run.
    async fn try_copy(
        &self,
        requested: &WorkflowExecution,
        pass: Pass,
        seen: &mut Seen,
    ) -> Result<Outcome> {
        let copy = self.copy_of(requested).await?;
        let described = self.source.describe(requested).await?;
        seen.has_ended = described.as_ref().is_none_or(|run| !run.is_open());
        let Some(run) = described.filter(|run| !self.is_skipped(run)) else {
            // The run is deleted at the source, or skipped.
            return self.remove_open(copy.as_deref(), pass, seen).await;
        };

        // The description alone may show that the run cannot be copied, as with a pending Nexus operation.
        if let Some(obstacle) = run_checks::of_description(&run, &self.source_id) {
            return Ok(Outcome::Stopped(obstacle));
        }

        let is_final = pass != Pass::Ahead;
        // A pass ahead, made while the source still works, notes what would lengthen the pause or not survive it.
        if !is_final {
            self.note_short_timeouts(&run);
            self.note_failing_task(&run);
        }

        let has_changed = copy
            .as_ref()
            .is_none_or(|copy| copy.fingerprint() != run.fingerprint());
        // The final pass must not copy a run while a message between it and a child is under way.
        if is_final && (has_changed || run.is_open()) {
            let obstacle = match self.retry_if_damaged(|| self.check_relations(&run)).await {
                Err(error) if error.is_damage() => run.is_open().then(|| {
                    Obstacle::Lasting(format!("the source cannot read a child of it: {error}"))
                }),
                checked => checked?,
            };
            if let Some(obstacle) = obstacle {
                return Ok(Outcome::Stopped(obstacle));
            }
        }

        let is_current = requested.run_id.is_empty();
        // `transfer` imports the history, and returns an outcome only if something has kept the run from being copied.
        if has_changed
            && let Some(outcome) = self
                .transfer(&run, copy.as_deref(), is_current, is_final)
                .await?
        {
            return Ok(outcome);
        }

        if self.options.is_dry_run && run.is_open() {
            self.check_children(&run).await?;
        }

        // A run that has closed may have a successor.
        let has_closed = has_changed && !run.is_open();
        if has_closed && (is_final || copy.is_some()) && !is_current {
            seen.relatives.push(execution(&run.id.workflow_id, ""));
        }
        if is_final {
            self.add_relatives(&run, has_closed, is_current, &mut seen.relatives)
                .await?;
        }

        // A closed run may have been left out, so ask the target whether the copy has arrived.
        let is_new_workflow = is_final
            && copy.is_none()
            && run.info.first_run_id == run.id.run_id
            && self.copy_of(&run.id).await?.is_some();
        Ok(Outcome::Done { is_new_workflow })
    }

    /// Removes a copy from the target, if there is one.
    async fn remove(&self, copy: Option<&Run>) -> Result<Outcome> {
        if let Some(copy) = copy {
            sometimes!("migration: copy removed");
            self.import(
                &copy.id.workflow_id,
                Change::RemovedRunId(copy.id.run_id.clone()),
            )
            .await?;
        }
        Ok(Outcome::Done {
            is_new_workflow: false,
        })
    }

    /// Reads a run's history from the source, checks it, and imports it at the target. Returns `None` if that has
    /// succeeded or a closed run was left out, and otherwise what has kept the run from being copied.
    ///
    /// `copy` is the target's present copy, and `is_current` says that the run is its workflow's current one.
    async fn transfer(
        &self,
        run: &Run,
        copy: Option<&Run>,
        is_current: bool,
        is_final: bool,
    ) -> Result<Option<Outcome>> {
        let id = &run.id.workflow_id;
        let copy = copy.filter(|copy| copy.id == run.id);

        let history_bytes = run.info.history_size_bytes.clamp(0, IMPORT_SIZE_MAX as i64) as usize;
        // The quota bounds the memory of all histories that are being read. It has one tenant, with an empty name.
        let _memory = self.histories.reserve("", history_bytes).await;
        let events = self.source_history(run, IMPORT_SIZE_MAX).await?;

        // It is a blocker if a client or worker has used the run after the source was to be stopped.
        if is_final {
            self.check_late_use(run, copy, &events);
        }
        if !run.is_open() {
            self.copy_deployment_of_closed(run).await?;
        } else if let Some(obstacle) = self.check_history(run, &events).await? {
            return Ok(Some(Outcome::Stopped(obstacle)));
        }

        self.note_undescribed_timeouts(run, &events);
        let exact = exact_copy(run, events, is_current);

        // A copy that is not sent, in a dry run or for its size, gets the target's check here, which gives the same
        // text.
        let is_only_checked = self.options.is_dry_run || exact.encoded_len() > IMPORT_SIZE_MAX;
        let problem = if is_only_checked {
            self.check_as_target(id, &exact)
        } else {
            match self.import(id, Change::Run(exact.clone())).await {
                Ok(()) => {
                    lock(&self.report).copied_runs += 1;
                    None
                }
                Err(error)
                    if error.is(&[Code::FailedPrecondition])
                        && error.reason() == Some(Reason::RunStillOpen) =>
                {
                    let stale = self.target.describe(&execution(id, "")).await?;
                    return Ok(Some(Outcome::Behind(
                        stale.map_or(run.id.clone(), |stale| stale.id),
                    )));
                }
                Err(error) if error.is(&[Code::InvalidArgument]) => Some(error.refusal()?),
                // The target has discarded the log entry of the import.
                Err(error) if error.is(&[Code::Internal]) => {
                    return Ok(Some(Outcome::Stopped(Obstacle::Lasting(error.to_string()))));
                }
                Err(error) => return Err(error),
            }
        };

        let Some(problem) = problem else {
            return Ok(None);
        };
        if run.is_open() {
            let obstacle = self.obstacle_of_refusal(id, &exact, problem);
            return Ok(Some(Outcome::Stopped(obstacle)));
        }

        // A closed run that cannot be imported does not hold up the migration.
        let problem = format!("its closed run {} is left out: {problem}", run.id.run_id);
        self.warn(
            "workflow",
            id,
            &problem,
            &format!(
                "save it with `{}`; no id reuse policy will see it",
                self.source.command("workflow show")
            ),
        );
        self.remove(copy).await?;
        Ok(None)
    }

    /// Adds to `relatives` the runs that the final pass must copy because of this one. `has_closed` says that the run
    /// is closed and its copy was missing or out of date, and `is_current` that it was read as its workflow's current
    /// run.
    ///
    /// A close changes the parent and the children. Otherwise they only have to be at the target, which
    /// is checked here because lists lag.
    async fn add_relatives(
        &self,
        run: &Run,
        has_closed: bool,
        is_current: bool,
        relatives: &mut Vec<WorkflowExecution>,
    ) -> Result<()> {
        let id = &run.id.workflow_id;
        let parent = run.info.parent_execution.as_ref();

        // If this run was reset, the run that replaced it is needed: a child's result reaches the present run of its
        // parent by following the chain of resets.
        let mut needed = Vec::new();
        if !run.extended.reset_run_id.is_empty() {
            needed.push(execution(id, &run.extended.reset_run_id));
        }
        if run.is_open() {
            needed.extend(parent.cloned());
        }
        for child in &run.description.pending_children {
            if run.is_open() {
                needed.push(execution(&child.workflow_id, ""));
            } else if has_closed && child.parent_close_policy() != ParentClosePolicy::Abandon {
                relatives.push(execution(&child.workflow_id, ""));
            }
        }

        for relative in needed {
            // Even a closed copy may be stale, since no list shows that a run was reset.
            if self
                .target
                .describe(&relative)
                .await?
                .is_none_or(|copy| !copy.is_open())
            {
                relatives.push(relative);
            }
        }

        // The copy of the parent must not go on waiting for a child that has closed.
        if is_current
            && !run.is_open()
            && let Some(parent) = parent
            && let Some(copy) = self
                .target
                .describe(&execution(&parent.workflow_id, ""))
                .await?
            && copy.is_open()
            && copy
                .description
                .pending_children
                .iter()
                .any(|child| child.workflow_id == *id)
        {
            sometimes!("migration: child closed after its parent was copied");
            relatives.push(copy.id);
        }
        Ok(())
    }
}

/// The copy of a run as the target takes it.
pub(crate) fn exact_copy(run: &Run, mut events: Vec<Bytes>, is_current: bool) -> RunCopy {
    if let Some(first) = events.first_mut() {
        add_workflow_id(first, &run.id.workflow_id);
    }
    let description = crate::old_descriptions::completed(run, &events);
    RunCopy {
        description: description.encode_to_vec().into(),
        events,
        is_current,
    }
}

/// Adds the workflow id to the first event of a history, where older servers did not record it.
fn add_workflow_id(first: &mut Bytes, id: &str) {
    if let Ok(mut event) = HistoryEvent::decode(first.clone())
        && let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) =
            &mut event.attributes
        && started.workflow_id.is_empty()
    {
        started.workflow_id = id.into();
        *first = event.encode_to_vec().into();
    }
}
