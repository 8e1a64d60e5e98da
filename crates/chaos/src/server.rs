//! The interceptor: which calls get faults, and what all of those share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use mainstay_api::temporal::workflowservice::v1::QueryWorkflowRequest;
use mainstay_base::sync::lock;
use mainstay_frontend::interceptor::{Interceptor, Next, RawCall, ReplyFuture};
use mainstay_runtime::Runtime;
use prost::Message;
use tonic::Status;

use crate::activities::Attempt;
use crate::fault::{Fault, Kind};
use crate::journal::{Journal, Note, Site};
use crate::names::family;
use crate::plan::Plan;
use crate::workflow_tasks::Task;
use crate::workflows::Workflows;

/// Injects the faults of a plan. It remembers every workflow that it has seen.
pub struct Chaos<R> {
    pub(crate) plan: Plan,
    pub(crate) journal: Option<Arc<dyn Journal>>,
    state: Mutex<State>,
    runtime: PhantomData<fn() -> R>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) workflows: Workflows,
    /// The workflow tasks that workers have, by task token.
    pub(crate) tasks: BTreeMap<Bytes, Task>,
    /// The attempts of activities that workers have, by task token.
    pub(crate) attempts: BTreeMap<Bytes, Attempt>,
    /// Id and time of the Started events that suggest continue-as-new.
    pub(crate) suggested: BTreeSet<(i64, i64, i32)>,
    /// The faults that were injected so far.
    struck: BTreeSet<Fault>,
}

impl<R: Runtime> Chaos<R> {
    /// With a journal, a workflow that cannot go on is also terminated, so that its test fails and does not hang.
    #[must_use]
    pub fn new(plan: Plan, journal: Option<Arc<dyn Journal>>) -> Self {
        Self {
            plan,
            journal,
            state: Mutex::default(),
            runtime: PhantomData,
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Decides whether a fault strikes a run at this place, which names an activity, call or workflow task, and records
    /// it. Returns its delay if so, and then the caller must inject it. Each fault strikes only once.
    pub(crate) fn strike(&self, kind: Kind, run_id: &str, place: &str) -> Option<Duration> {
        let mut state = self.state();
        // `chain` is the workflow across all its runs. Unknown runs and the types that the plan spares get no faults.
        let (chain, run) = state
            .workflows
            .get(run_id)
            .filter(|(chain, _)| !self.plan.spared.contains(&chain.workflow_type))?;
        let fault = self.plan.fault(kind, &chain.name, place)?;

        let activity = run
            .activities
            .iter()
            .find(|(_, activity)| activity.place == place)
            .map(|(id, activity)| (id.clone(), activity.activity_type.clone()));
        // An activity that the tests replace with a mock must not run twice.
        let is_mock = activity
            .as_ref()
            .is_some_and(|(_, activity_type)| self.plan.profile.mocks.contains(activity_type));
        if kind.repeats() && is_mock {
            return None;
        }
        let site = Site {
            run_id: run_id.into(),
            task: run.task,
            activity,
        };

        // A family, a workflow with all its descendants, gets only one `fail`. A second one could fail the
        // compensation, which no workflow code can handle.
        let is_in_family = |other: &Fault| {
            other.kind == kind && family(&other.workflow) == family(&fault.workflow)
        };
        if kind == Kind::Fail && state.struck.iter().any(is_in_family) {
            return None;
        }
        let is_first_time = state.struck.insert(fault.clone());
        if !is_first_time {
            return None;
        }
        drop(state);

        tracing::info!(component = "chaos", workflow = ?fault.workflow, "wf-run-id" = run_id, fault = ?fault.explanation(), "injected");
        let delay = Duration::from_millis(fault.delay_ms);
        self.note(&Note::Fault(fault, site));
        Some(delay)
    }

    /// The name of a run's workflow and the history to replay, if `restart` strikes it now.
    #[must_use]
    pub fn restart(&self, run_id: &str) -> Option<(String, &Path)> {
        let name = self.state().workflows.get(run_id)?.0.name.clone();
        let history = self.plan.profile.histories.get(&name)?;
        self.strike(Kind::Restart, run_id, "start")
            .map(|_| (name, history.as_path()))
    }

    /// Adds a note to the journal, if there is one.
    pub fn note(&self, note: &Note) {
        if let Some(journal) = &self.journal {
            journal.note(note);
        }
    }

    /// Dispatches a call to the handler that may inject faults into it. All other calls are forwarded.
    async fn answer(self: Arc<Self>, call: RawCall, next: Next) -> Result<Bytes, Status> {
        match call.workflow_method().unwrap_or_default() {
            "PollWorkflowTaskQueue" => self
                .poll_workflow_task(call.request()?, &next)
                .await
                .map(encoded),
            "RespondWorkflowTaskCompleted" => self
                .complete_task(call.request()?, &next)
                .await
                .map(encoded),
            "RespondWorkflowTaskFailed" => {
                self.fail_task(call.request()?, &next).await.map(encoded)
            }
            "GetWorkflowExecutionHistory" => {
                self.read_history(call.request()?, &next).await.map(encoded)
            }
            "PollActivityTaskQueue" => self
                .poll_activity(call.request()?, &next)
                .await
                .map(encoded),
            "RespondActivityTaskCompleted" => self
                .complete_activity(call.request()?, &next)
                .await
                .map(encoded),
            // A failure gets no faults, and only the journal wants to know of it.
            "RespondActivityTaskFailed" if self.journal.is_some() => {
                if let Some(note) = self.failure_note(call.request()?) {
                    self.note(&note);
                }
                next.forward(call).await
            }
            "StartWorkflowExecution" => self.start(call.request()?, &next).await.map(encoded),
            "SignalWithStartWorkflowExecution" => self
                .signal_with_start(call.request()?, &next)
                .await
                .map(encoded),
            "SignalWorkflowExecution" => self.signal(call.request()?, &next).await.map(encoded),
            "UpdateWorkflowExecution" => self.update(call.request()?, &next).await.map(encoded),
            "RequestCancelWorkflowExecution" => {
                self.cancel(call.request()?, &next).await.map(encoded)
            }
            // A query gets no faults, but releases a workflow task that the fault `early` withholds.
            "QueryWorkflow" => {
                let request: QueryWorkflowRequest = call.request()?;
                self.note_call(&request.namespace, request.execution.as_ref());
                next.forward(call).await
            }
            _ => next.forward(call).await,
        }
    }
}

fn encoded(message: impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl<R: Runtime> Interceptor for Chaos<R> {
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture {
        self.answer(call, next).boxed()
    }
}

impl<R> fmt::Debug for Chaos<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Chaos")
            .field("plan", &self.plan)
            .finish_non_exhaustive()
    }
}
