//! The clients: each starts a workflow, waits for its result, and starts the next. A workflow counts if it ends within the
//! measured time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::HistoryEventFilterType;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use prost::Message;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::Status;

use crate::server::{Client, Server, read_number, seconds};
use crate::{Options, attributes};

/// A workflow that takes longer is an error.
const RESULT_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);
const WORKFLOW_TIMEOUT_S: i64 = 600;

/// What the clients have measured.
#[derive(Debug, Default)]
pub(crate) struct Measurements {
    /// The time from the start call to the result, for each completed workflow.
    pub latencies: Vec<Duration>,
    /// How often each error occurred.
    pub errors: BTreeMap<String, u64>,
    /// The number of workflows that ended without the expected result.
    pub wrong: u64,
    /// The length of the measured time.
    pub elapsed: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Warmup,
    Measuring,
    Over,
}

/// The running clients. Call [`Load::start`], then [`Load::begin`] after the warmup, then [`Load::end`].
pub(crate) struct Load {
    phase: watch::Sender<Phase>,
    clients: Vec<JoinHandle<Measurements>>,
    /// The number of counted workflows, over all clients.
    completed: Arc<AtomicU64>,
    options: Arc<Options>,
    began: std::sync::OnceLock<Instant>,
}

impl Load {
    /// Spawns the clients, in the warmup phase.
    /// Each one starts a workflow, waits for its result, and then starts the next.
    pub fn start(server: Arc<Server>, options: Arc<Options>) -> Self {
        let (phase, _) = watch::channel(Phase::Warmup);
        let completed = Arc::new(AtomicU64::new(0));
        let clients = (0..options.clients).map(|number| {
            let client = LoadClient {
                number,
                server: server.clone(),
                options: options.clone(),
                phase: phase.subscribe(),
                completed: completed.clone(),
            };
            tokio::spawn(client.run())
        });

        Self {
            clients: clients.collect(),
            phase,
            completed,
            options,
            began: std::sync::OnceLock::new(),
        }
    }

    /// Ends the warmup, and begins the measured time.
    pub fn begin(&self) {
        let _ = self.began.set(Instant::now());
        self.phase.send_replace(Phase::Measuring);
    }

    /// Waits until the duration or the count is reached and the clients have stopped, and merges their measurements.
    pub async fn end(self) -> Measurements {
        let began = self.began.get().copied().unwrap_or_else(Instant::now);
        let until = began + Duration::from_secs_f64(self.options.duration.max(0.0));
        match self.options.count {
            None => tokio::time::sleep_until(until.into()).await,
            Some(count) => {
                while self.completed.load(Ordering::Relaxed) < count
                    && !self.clients.iter().all(JoinHandle::is_finished)
                {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
        }

        self.phase.send_replace(Phase::Over);
        let mut total = Measurements {
            elapsed: began.elapsed(),
            ..Measurements::default()
        };
        for client in self.clients {
            let Ok(measured) = client.await else { continue };
            total.latencies.extend(measured.latencies);
            total.wrong += measured.wrong;
            for (error, times) in measured.errors {
                *total.errors.entry(error).or_default() += times;
            }
        }
        total
    }
}

/// Starts the workflows of `--open` on a queue that no worker polls, as many at a time as there are clients.
pub(crate) async fn leave_open(server: &Arc<Server>, options: &Options) -> Result<(), String> {
    let mut starting = tokio::task::JoinSet::new();
    let delay = if options.open_delay > 0 {
        seconds(options.open_delay.into())
    } else {
        None
    };

    for client in 0..options.clients as u64 {
        let numbers = (client..options.open).step_by(options.clients);
        let server = server.clone();
        let options = options.clone();
        let mut connection = server.client();
        starting.spawn(async move {
            let queue = TaskQueue {
                name: format!("{}-nobody", server.run),
                ..TaskQueue::default()
            };
            for number in numbers {
                let id = format!("{}-open-{number}", server.run);
                let mut request = start_request(&server, &options, id, number, queue.clone());
                request.workflow_start_delay = delay;
                connection.start_workflow_execution(request).await?;
            }
            Ok::<(), Status>(())
        });
    }

    while let Some(started) = starting.join_next().await {
        started
            .map_err(|error| error.to_string())?
            .map_err(|status| format!("a workflow did not start: {status}"))?;
    }
    Ok(())
}

/// The type of the workflow with this number. The types of `--types` take turns.
pub(crate) fn workflow_type(options: &Options, number: u64) -> String {
    if options.types == 1 {
        "count".into()
    } else {
        format!("count-{}", number % options.types)
    }
}

fn start_request(
    server: &Server,
    options: &Options,
    id: String,
    number: u64,
    task_queue: TaskQueue,
) -> api::StartWorkflowExecutionRequest {
    api::StartWorkflowExecutionRequest {
        namespace: server.namespace.clone(),
        request_id: id.clone(),
        workflow_id: id,
        workflow_type: Some(WorkflowType {
            name: workflow_type(options, number),
        }),
        search_attributes: attributes::of(options.search_attributes, number),
        task_queue: Some(task_queue),
        identity: server.identity.clone(),
        ..Default::default()
    }
}

/// One client of the closed loop.
struct LoadClient {
    number: usize,
    server: Arc<Server>,
    options: Arc<Options>,
    phase: watch::Receiver<Phase>,
    completed: Arc<AtomicU64>,
}

impl LoadClient {
    /// Runs workflows one after the other, until the measured time is over.
    async fn run(mut self) -> Measurements {
        let mut measured = Measurements::default();
        let mut client = self.server.client();

        for turn in 0_u64.. {
            if *self.phase.borrow() == Phase::Over {
                break;
            }

            let began = Instant::now();
            let id = format!("{}-{}-{turn}", self.server.run, self.number);
            let number = turn * self.options.clients as u64 + self.number as u64;
            let result =
                tokio::time::timeout(RESULT_TIMEOUT, self.workflow(&mut client, id, number)).await;
            let took = began.elapsed();

            // A completed workflow counts only within the measured time; an error or a wrong result always counts.
            let counts = *self.phase.borrow_and_update() == Phase::Measuring;
            match result {
                // A workflow returns how many activities it ran. Any other result is wrong.
                Ok(Ok(Some(activities))) if activities == self.options.activities => {
                    if counts {
                        measured.latencies.push(took);
                        self.completed.fetch_add(1, Ordering::Relaxed);
                    }
                }
                Ok(Ok(_)) => measured.wrong += 1,
                Ok(Err(status)) => {
                    *measured
                        .errors
                        .entry(format!("{:?}: {}", status.code(), status.message()))
                        .or_default() += 1;
                    tokio::time::sleep(PAUSE_AFTER_ERROR).await;
                }
                Err(_) => {
                    *measured
                        .errors
                        .entry("no result within a minute".into())
                        .or_default() += 1
                }
            }
        }
        measured
    }

    /// Starts one workflow and waits until it closes. Returns its result, or `None` if it did not complete with a number.
    async fn workflow(
        &self,
        client: &mut Client,
        id: String,
        number: u64,
    ) -> Result<Option<u32>, Status> {
        let server = &self.server;
        let request = api::StartWorkflowExecutionRequest {
            input: server.number(self.options.activities),
            workflow_run_timeout: seconds(WORKFLOW_TIMEOUT_S),
            ..start_request(
                server,
                &self.options,
                id.clone(),
                number,
                server.task_queue(),
            )
        };
        let run_id = client
            .start_workflow_execution(request)
            .await?
            .into_inner()
            .run_id;

        let mut next_page_token = bytes::Bytes::new();
        loop {
            let request = api::GetWorkflowExecutionHistoryRequest {
                namespace: server.namespace.clone(),
                execution: Some(WorkflowExecution {
                    workflow_id: id.clone(),
                    run_id: run_id.clone(),
                }),
                wait_new_event: true,
                history_event_filter_type: HistoryEventFilterType::CloseEvent.into(),
                next_page_token,
                ..Default::default()
            };
            let page = client
                .get_workflow_execution_history(request)
                .await?
                .into_inner();

            if let Some(event) = page.history.unwrap_or_default().events.into_iter().next() {
                let event = HistoryEvent::decode(event)
                    .map_err(|error| Status::data_loss(error.to_string()))?;
                return Ok(match event.attributes {
                    Some(history_event::Attributes::WorkflowExecutionCompletedEventAttributes(
                        completed,
                    )) => read_number(completed.result.as_ref()),
                    _ => None,
                });
            }
            next_page_token = page.next_page_token;
        }
    }
}
