//! A simulated Temporal 1.28, the target of `mainstay migrate --to`. A namespace of the cluster does its work, and this adds
//! its admin service. As with the real one, an import can succeed and change nothing, and nothing holds what is imported.
//!
//! ```text
//! runs       the import of a run
//! rebuild    the state that a run has after it
//! scheduler  a schedule, which is imported as a workflow
//! ```

mod rebuild;
mod runs;
mod scheduler;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_migration::temporal_admin::{
    DescribeClusterResponse, ImportWorkflowExecutionRequest, ImportWorkflowExecutionResponse,
    RefreshWorkflowTasksRequest, SCHEDULER_ID_PREFIX,
};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{SimRuntime, draw};
use prost::Message;
use tokio::sync::Mutex;
use tonic::{Code, Status};

use crate::client::faulty_source::{decoded, old_version};
use crate::client::namespace::{Namespace, retry};
use crate::client::{Client, decode};
use crate::violation::{Invariant, ensure};
use runs::{Imported, NATIVE_TASK_ID, Runs};
use scheduler::Scheduler;

const MINOR_VERSION: u32 = 28;
const SCHEDULER_INTERVAL: Duration = Duration::from_millis(500);

/// The server. It outlives the command's processes.
pub(crate) struct Temporal {
    namespace: Namespace,
    /// Calls take their turns, so each sees all imports that were sent before it.
    state: Arc<Mutex<State>>,
}

struct State {
    runs: Runs,
    /// By the id of the schedule.
    schedulers: BTreeMap<String, Scheduler>,
    /// How many more imports may succeed and store nothing.
    ignored_imports_left: u32,
    /// The workflows of which an open run was imported.
    copied_ids: BTreeSet<String>,
    /// The runs that the command has asked to delete.
    deleted: Vec<WorkflowExecution>,
    /// How many workflows its schedules have started.
    actions: usize,
}

fn check(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::CopiesFollowOriginals, detail);
}

fn encoded(response: &impl Message) -> Bytes {
    response.encode_to_vec().into()
}

impl Temporal {
    /// Creates it with an empty namespace. Up to `ignored_imports` imports will succeed and store nothing.
    pub(crate) async fn create(namespace: &Namespace, ignored_imports: u32) -> Self {
        let state = State {
            runs: Runs::create(namespace.reconnected()).await,
            schedulers: BTreeMap::new(),
            ignored_imports_left: ignored_imports,
            copied_ids: BTreeSet::new(),
            deleted: Vec::new(),
            actions: 0,
        };
        Self {
            namespace: namespace.reconnected(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Gives it a run as if that had begun here.
    pub(crate) async fn plant(&self, id: WorkflowExecution, mut events: Vec<HistoryEvent>) {
        for event in &mut events {
            event.task_id = NATIVE_TASK_ID;
        }
        let mut state = self.state.lock().await;
        state.runs.import(Imported::new(id, events)).await;
    }

    /// The parents that would wait for ever, since a child is missing or has told them too early.
    pub(crate) async fn stranded_parents(&self) -> Vec<String> {
        self.state.lock().await.runs.parked_ids()
    }

    /// The runs that the command has asked to delete since the last call of this.
    pub(crate) async fn take_deleted(&self) -> Vec<WorkflowExecution> {
        std::mem::take(&mut self.state.lock().await.deleted)
    }

    /// The workflows of which the command has imported an open run.
    pub(crate) async fn copied_ids(&self) -> BTreeSet<String> {
        self.state.lock().await.copied_ids.clone()
    }

    /// How many workflows its schedules have started.
    pub(crate) async fn actions(&self) -> usize {
        self.state.lock().await.actions
    }

    /// Takes the actions of its schedules. It never returns.
    pub(crate) async fn run_schedules(&self) {
        loop {
            SimRuntime::sleep(SCHEDULER_INTERVAL).await;
            self.take_due_actions().await;
        }
    }

    /// Takes the actions of its schedules that are due by now.
    pub(crate) async fn take_due_actions(&self) {
        let mut guard = self.state.lock().await;
        let state = &mut *guard;

        for scheduler in state.schedulers.values_mut() {
            while let Some(mut start) = scheduler.take_action(SimRuntime::wall_clock().as_nanos()) {
                start.namespace = self.namespace.name.into();
                let id = start.workflow_id.clone();
                let started = retry!(self.namespace, stub.start_workflow_execution, start);
                check(started.is_ok(), || {
                    format!("the action {id} got {started:?}")
                });
                state.actions += 1;
            }
        }
    }

    /// Answers one call of the command, which reaches the cluster through `client`.
    pub(crate) async fn send(
        &self,
        client: &Client,
        path: &str,
        request: &[u8],
    ) -> Result<Bytes, Status> {
        let method = path.rsplit('/').next().unwrap_or_default();
        old_version::admit(MINOR_VERSION, path, method, request)?;

        match method {
            "DescribeCluster" => Ok(encoded(&DescribeClusterResponse {
                server_version: format!("1.{MINOR_VERSION}.1"),
                is_global_namespace_enabled: true,
            })),
            "ImportWorkflowExecution" => self.import(decoded(request)).await,
            "RefreshWorkflowTasks" => {
                let refresh: RefreshWorkflowTasksRequest = decoded(request);
                let run = refresh.execution.unwrap_or_default();
                let mut state = Arc::clone(&self.state).lock_owned().await;
                in_server(async move { state.runs.refresh(&run).await }).await;
                Ok(Bytes::new())
            }
            _ => {
                let answer = self.state.lock().await.answer(method, request);
                match answer {
                    Some(answer) => answer,
                    None => client.send_encoded(path, request).await,
                }
            }
        }
    }

    /// Adds events to an import, or commits it if the request has none. The token is the history so far.
    async fn import(&self, request: ImportWorkflowExecutionRequest) -> Result<Bytes, Status> {
        let mut history: RawHistory = decoded(&request.token);
        for batch in &request.history_batches {
            history
                .events
                .extend(decoded::<RawHistory>(&batch.data).events);
        }
        if !request.history_batches.is_empty() {
            let token = encoded(&history);
            return Ok(encoded(&ImportWorkflowExecutionResponse { token }));
        }

        let events = decode(Some(&history));
        let items = request.version_history.unwrap_or_default().items;
        let is_whole = (1..).zip(&events).all(|(id, event)| event.event_id == id)
            && items.last().map(|item| item.event_id) == events.last().map(|event| event.event_id);
        if events.is_empty() || !is_whole {
            return Err(Status::invalid_argument(
                "the events do not fit the version history",
            ));
        }

        let run = Imported::new(request.execution.unwrap_or_default(), events);
        let mut state = Arc::clone(&self.state).lock_owned().await;
        in_server(async move { state.commit(run).await }).await;
        Ok(Bytes::new())
    }
}

/// Does work that goes on if its caller is killed.
async fn in_server(work: impl Future<Output = ()> + Send + 'static) {
    let (done, is_done) = tokio::sync::oneshot::channel();
    drop(SimRuntime::spawn(async move {
        work.await;
        let _unheard = done.send(());
    }));
    is_done.await.expect("the work ends");
}

impl State {
    async fn commit(&mut self, run: Imported) {
        if self.ignored_imports_left > 0 && draw(0..4) == 0 {
            sometimes!("simulated Temporal: an import stores nothing");
            self.ignored_imports_left -= 1;
            return;
        }

        let workflow_id = run.id.workflow_id.clone();
        if let Some(schedule_id) = workflow_id.strip_prefix(SCHEDULER_ID_PREFIX) {
            // A workflow with another run id replaces the present one, and takes its actions again.
            let present = self.schedulers.get(schedule_id);
            if present.is_none_or(|present| present.run.id != run.id) {
                self.schedulers
                    .insert(schedule_id.into(), Scheduler::new(run));
            }
            return;
        }

        if run.is_open() {
            self.copied_ids.insert(workflow_id);
        }
        self.runs.import(run).await;
    }

    /// Answers a call about a schedule or about a run that the cluster does not have. `None` if it is for the cluster.
    fn answer(&mut self, method: &str, request: &[u8]) -> Option<Result<Bytes, Status>> {
        let no_schedule = || Status::new(Code::NotFound, "schedule not found");
        match method {
            "DescribeSchedule" => {
                let describe: api::DescribeScheduleRequest = decoded(request);
                let scheduler = self.schedulers.get(&describe.schedule_id);
                let description = scheduler.map(|scheduler| encoded(&scheduler.describe()));
                Some(description.ok_or_else(no_schedule))
            }
            "PatchSchedule" => {
                let patch: api::PatchScheduleRequest = decoded(request);
                let Some(scheduler) = self.schedulers.get_mut(&patch.schedule_id) else {
                    return Some(Err(no_schedule()));
                };
                scheduler.patch(patch.patch.unwrap_or_default());
                Some(Ok(Bytes::new()))
            }
            "DescribeWorkflowExecution" => {
                let describe: api::DescribeWorkflowExecutionRequest = decoded(request);
                let run = self.own_run(&describe.execution?)?;
                Some(run.map(|run| encoded(&run.description)))
            }
            "GetWorkflowExecutionHistory" => {
                let read: api::GetWorkflowExecutionHistoryRequest = decoded(request);
                let run = self.own_run(&read.execution?)?;
                Some(run.map(|run| {
                    let events = run.events.iter().map(encoded).collect();
                    encoded(&api::GetWorkflowExecutionHistoryResponse {
                        history: Some(RawHistory { events }),
                        ..Default::default()
                    })
                }))
            }
            "DeleteWorkflowExecution" => {
                let delete: api::DeleteWorkflowExecutionRequest = decoded(request);
                let id = delete.workflow_execution?;
                let was_parked = self.runs.delete_parked(&id);
                self.deleted.push(id);
                was_parked.then(|| Ok(Bytes::new()))
            }
            _ => None,
        }
    }

    /// The workflow of a schedule, or a parked run. `None` if the id is of neither.
    fn own_run(&self, id: &WorkflowExecution) -> Option<Result<&Imported, Status>> {
        let Some(schedule_id) = id.workflow_id.strip_prefix(SCHEDULER_ID_PREFIX) else {
            return self.runs.parked(id).map(Ok);
        };

        let run = self
            .schedulers
            .get(schedule_id)
            .map(|scheduler| &scheduler.run);
        let run = run.filter(|run| id.run_id.is_empty() || run.id == *id);
        Some(run.ok_or_else(|| Status::not_found("workflow not found")))
    }
}
