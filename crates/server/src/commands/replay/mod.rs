//! `mainstay replay -- WORKER`: checks a worker's code against recorded histories, or asks it about a workflow at an earlier event.

pub mod error;
mod flags;
pub mod sources;
mod tally;
mod verdict;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_workflow_testing::replay::{Run, StandIn};
use mainstay_workflow_testing::{junit, shown};
use tokio::time::{Instant, sleep};

use super::supervised::{self, NoVerdict};
use crate::child::{self, Child};
use crate::output::{printable, printable_json, say, tell};
use crate::serve::test_server::{TestServer, TestServerFlags};
use error::{ReplayError, UnpolledQueue};
use flags::Closed;
pub use flags::ReplayFlags;
use sources::{Listing, NamedRun, RunSource, Source};
use tally::Tally;

const RUNNING_FILTER: &str = "ExecutionStatus = 'Running'";
/// Closed runs are checked if they closed within this time, up to [`CLOSED_RUNS_MAX`] of them.
const CLOSED_RUNS_AGE_MAX: Duration = Duration::from_hours(7 * 24);
const CLOSED_RUNS_MAX: usize = 1_000;
/// How many runs are read at a time, and how many are with the worker.
const CONCURRENCY: usize = 16;
/// A process with several workers starts them one after the other. If no new task queue was polled for this long, no
/// other is expected.
const NEW_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the list of polled task queues is read while a poll is awaited.
const POLL_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Runs the check, or the query of `--ask`, and returns the exit code.
pub fn run(flags: &ReplayFlags) -> ExitCode {
    supervised::run(replay(flags))
}

/// Starts an empty server and the user's worker, and hands runs to that worker. Returns whether all have passed.
async fn replay(flags: &ReplayFlags) -> Result<bool, ReplayError> {
    // Mistakes in the flags are reported before any process is started.
    let source = Source::open(flags).await?;
    let question = match &flags.ask {
        Some(name) => Some((
            query_of(name, &flags.input)?,
            only_run(flags, &source).await?,
        )),
        None => None,
    };
    let compared_query = flags
        .compare
        .as_ref()
        .map(|name| query_of(name, &flags.input))
        .transpose()?;

    // The stand-in answers the worker's polls with the recorded histories, in place of real work.
    let stand_in = Arc::new(StandIn::new(Duration::from_secs(flags.timeout)));
    // The server starts with one lock on time skipping.
    let server = TestServer::start(
        flags.port.unwrap_or(0),
        &TestServerFlags::default(),
        1,
        [stand_in.clone() as _],
    )
    .await?;
    let mut command = child::command(&flags.command, server.address);
    command.envs(source.namespace().map(|name| ("TEMPORAL_NAMESPACE", name)));
    let mut worker = Child::spawn(&mut command, unnamed_file()?)?;

    let check = Check {
        flags,
        source,
        compared_query,
        stand_in,
        polled_queue_count: Cell::new(0),
        last_new_queue: Cell::new(Instant::now()),
        runs_at_worker: RefCell::default(),
    };
    let work = async {
        check.wait_for_first_poll().await?;
        match question {
            Some((query, run)) => check.ask(&run, query).await,
            None => check.check_all().await,
        }
    };
    let result = tokio::select! {
        result = work => result,
        status = worker.ended() => Err(ReplayError::WorkerEnded { status }),
    };

    // If the worker has ended, hangs or has never polled, its output probably says why.
    result.map_err(|error| {
        let is_about_worker = matches!(error, ReplayError::WorkerEnded { .. })
            || error.is_timeout()
            || check.stand_in.polled_queues().is_empty();
        if is_about_worker {
            ReplayError::WithWorkerOutput {
                source: Box::new(error),
                tail: worker.tail(),
            }
        } else {
            error
        }
    })
}

/// Creates a temporary file and unlinks it. It keeps the worker's output off the terminal, since that is full of the
/// refusals that make it replay.
fn unnamed_file() -> Result<File, ReplayError> {
    let path =
        std::env::temp_dir().join(format!("mainstay-replay-{:032x}", TokioRuntime::random()));
    let file = File::options()
        .read(true)
        .append(true)
        .create_new(true)
        .open(&path);

    file.and_then(|file| fs::remove_file(&path).map(|()| file))
        .map_err(|source| ReplayError::WorkerOutputFile { path, source })
}

/// Builds a workflow query with the JSON arguments of `--input`.
fn query_of(name: &str, input: &[String]) -> Result<WorkflowQuery, ReplayError> {
    let mut payloads = Vec::new();
    for json in input {
        if let Err(source) = serde_json::from_str::<serde_json::Value>(json) {
            return Err(ReplayError::InvalidInput {
                json: json.clone(),
                source,
            });
        }
        payloads.push(Payload {
            metadata: [("encoding".into(), "json/plain".into())].into(),
            data: json.clone().into(),
            ..Payload::default()
        });
    }

    Ok(WorkflowQuery {
        query_type: name.into(),
        query_args: (!payloads.is_empty()).then_some(Payloads { payloads }),
        header: None,
    })
}

/// Reads the one run that `--ask` is about.
async fn only_run(flags: &ReplayFlags, source: &Source) -> Result<Run, ReplayError> {
    if flags.workflow_id.is_none() && flags.files.is_empty() {
        return Err(ReplayError::NotOneWorkflow);
    }

    // A second one is enough to show that there are several.
    let listed: Vec<RunSource> = source
        .list(flags, String::new())
        .take(2)
        .try_collect()
        .await?;
    let [listed] = &listed[..] else {
        return Err(ReplayError::NotOneWorkflow);
    };

    let named = source.read(listed, true).await?;
    Ok(named.ok_or(ReplayError::NotOneWorkflow)?.run)
}

/// The state that the checks of all runs share. They run concurrently within one task.
struct Check<'a> {
    flags: &'a ReplayFlags,
    source: Source,
    /// The query of `--compare`.
    compared_query: Option<WorkflowQuery>,
    /// Answers the worker's polls with recorded histories.
    stand_in: Arc<StandIn>,
    /// How many task queues the worker was last seen to poll, and when that number last changed.
    polled_queue_count: Cell<usize>,
    last_new_queue: Cell<Instant>,
    /// The ids of the runs that are being checked. The worker's cache would mix up two files of one run.
    runs_at_worker: RefCell<BTreeSet<String>>,
}

impl Check<'_> {
    async fn wait_for_first_poll(&self) -> Result<(), ReplayError> {
        let began = Instant::now();
        while self.stand_in.polled_queues().is_empty() {
            if began.elapsed().as_secs() >= self.flags.timeout {
                return Err(ReplayError::NoPoll {
                    seconds: self.flags.timeout,
                });
            }
            sleep(POLL_CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the worker polls the run's task queue, or is no longer expected to.
    async fn wait_for_queue(&self, run: &Run) -> Result<(), UnpolledQueue> {
        loop {
            let polled = self.stand_in.polled_queues();
            if polled.iter().any(|queue| queue == run.task_queue()) {
                return Ok(());
            }

            // A worker that is starting adds its queues one by one, so each new queue restarts the timeout.
            if self.polled_queue_count.get() != polled.len() {
                self.polled_queue_count.set(polled.len());
                self.last_new_queue.set(Instant::now());
            }
            if self.last_new_queue.get().elapsed() >= NEW_QUEUE_TIMEOUT {
                return Err(UnpolledQueue {
                    task_queue: run.task_queue().to_owned(),
                    polled,
                });
            }

            sleep(POLL_CHECK_INTERVAL).await;
        }
    }

    fn worker_timed_out(&self, run: &Run) -> ReplayError {
        ReplayError::WorkerTimedOut {
            workflow_id: run.execution.workflow_id.clone(),
            seconds: self.flags.timeout,
        }
    }

    /// Prints the worker's answer to a query as of the event of `--at`. Returns whether the query has succeeded.
    async fn ask(&self, run: &Run, query: WorkflowQuery) -> Result<bool, ReplayError> {
        let length = run.history.events().len();
        let event = self.flags.at.map_or(length, |at| at as usize);
        if event > length {
            return Err(ReplayError::NoSuchEvent { event, length });
        }

        // A workflow's state changes only in workflow tasks, so it is that of the last one before the event.
        let tasks = run.history.completed_tasks();
        let task = tasks
            .into_iter()
            .rfind(|task| task.completed <= event)
            .ok_or(ReplayError::NoStateYet { event })?;

        self.wait_for_queue(run).await?;
        let answer = self
            .stand_in
            .query(run, task, query)
            .await
            .map_err(|_| self.worker_timed_out(run))?;

        if !(task.completed..=task.last).contains(&event) {
            tell(format_args!(
                "as of event {}: the code had not seen the events behind it",
                task.last
            ));
        }
        match &answer {
            Ok(result) => say(printable_json(&shown(result.as_ref()))),
            Err(message) => tell(format_args!(
                "mainstay: the query failed: {}",
                printable(message)
            )),
        }
        Ok(answer.is_ok())
    }

    /// Checks the chosen runs, or by default the running and the recently closed ones. Returns whether all have passed.
    async fn check_all(&self) -> Result<bool, ReplayError> {
        let flags = self.flags;
        let filter = flags.query.clone().unwrap_or_else(|| RUNNING_FILTER.into());
        // The tally is strict: a run that does not replay fails the check.
        let chosen = self
            .tally(self.source.list(flags, filter), Tally::new("run", true))
            .await?;
        chosen.print();
        let mut tallies = vec![chosen];

        let is_default_choice =
            flags.query.is_none() && flags.workflow_id.is_none() && flags.files.is_empty();
        if is_default_choice && flags.closed != Closed::Skip {
            tallies.extend(self.check_recently_closed().await?);
        }

        if let Some(path) = &flags.junit {
            let cases: Vec<_> = tallies.iter().flat_map(Tally::cases).collect();
            fs::write(path, junit::document("mainstay replay", &cases)).map_err(|source| {
                ReplayError::WriteJunit {
                    path: path.clone(),
                    source,
                }
            })?;
        }

        // A check that has looked at nothing must not pass.
        if tallies.iter().all(|tally| tally.checked() == 0) {
            return Err(ReplayError::NothingChecked);
        }
        let has_passed = tallies.iter().all(Tally::has_passed);
        let has_compared = tallies.iter().any(|tally| tally.answers > 0);
        if has_passed && self.compared_query.is_some() && !has_compared {
            return Err(ReplayError::NothingCompared);
        }
        Ok(has_passed)
    }

    /// Checks the recently closed runs, and prints and returns their tally if there are any. Without `--closed fail`,
    /// an error is only a warning.
    async fn check_recently_closed(&self) -> Result<Option<Tally>, ReplayError> {
        let is_strict = self.flags.closed == Closed::Fail;
        let filter = format!(
            "ExecutionStatus != 'Running' AND CloseTime > '{}'",
            jiff::Timestamp::now() - CLOSED_RUNS_AGE_MAX
        );
        let listing = self
            .source
            .list(self.flags, filter)
            .take(CLOSED_RUNS_MAX)
            .boxed_local();

        match self
            .tally(listing, Tally::new("recently closed run", is_strict))
            .await
        {
            Ok(tally) if tally.is_empty() => Ok(None),
            Ok(tally) => {
                tally.print();
                Ok(Some(tally))
            }
            Err(error) if is_strict => Err(error),
            Err(error) => {
                say(format_args!(
                    "warning: not all closed runs were checked: {}",
                    printable(&error.to_string())
                ));
                Ok(None)
            }
        }
    }

    /// Checks the listed runs, up to `--limit`. After an error it prints the tally so far.
    async fn tally(&self, listing: Listing<'_>, tally: Tally) -> Result<Tally, ReplayError> {
        let tally = RefCell::new(tally);
        let limit = self.flags.limit.map_or(usize::MAX, |limit| limit as usize);

        // Runs that took the same path through the code have the same shape. With a limit, the first pass takes one run
        // of each shape, since those cover the most code.
        let mut shapes = BTreeSet::new();
        let mut deferred = Vec::new();
        let mut is_in_first_pass = |listed: &RunSource, run: &Run| {
            let is_taken = self.flags.limit.is_none()
                || shapes.insert(xxhash_rust::xxh3::xxh3_64(run.shape().as_bytes()));
            if !is_taken && deferred.len() < limit {
                deferred.push(listed.clone());
            }
            is_taken
        };
        let mut result = self
            .check_listed(listing, &mut is_in_first_pass, limit, &tally)
            .await;

        // The second pass fills the rest of the limit.
        if result.is_ok() {
            let left = limit - tally.borrow().checked();
            let listing = stream::iter(deferred).map(Ok).boxed_local();
            result = self
                .check_listed(listing, &mut |_, _| true, left, &tally)
                .await;
        }

        let mut tally = tally.into_inner();
        tally.clear_progress();
        if result.is_err() && tally.checked() > 0 {
            tally.print();
        }
        result.map(|()| tally)
    }

    /// Reads the listed runs, and checks up to `limit` of those that are wanted.
    async fn check_listed(
        &self,
        listing: Listing<'_>,
        is_wanted: &mut dyn FnMut(&RunSource, &Run) -> bool,
        limit: usize,
        tally: &RefCell<Tally>,
    ) -> Result<(), ReplayError> {
        let read = |listed: RunSource| async move {
            let is_named = self.flags.workflow_id.is_some();
            let Some(named) = self.source.read(&listed, is_named).await? else {
                return Ok(None);
            };
            if let Err(unpolled) = self.wait_for_queue(&named.run).await {
                tally.borrow_mut().leave_out(unpolled.to_string());
                return Ok(None);
            }
            Ok(Some((listed, named)))
        };
        let wanted_runs = listing
            .map_ok(read)
            .try_buffered(CONCURRENCY)
            .try_filter_map(|read| {
                let wanted = read.filter(|(listed, named)| is_wanted(listed, &named.run));
                std::future::ready(Ok(wanted))
            });

        // `check_exclusively` waits until the worker has no other run with the same id, and tallies the verdict.
        wanted_runs
            .take(limit)
            .map_err(ReplayError::from)
            .try_for_each_concurrent(CONCURRENCY, |(_, named)| {
                self.check_exclusively(named, tally)
            })
            .await
    }

    /// Checks a run as soon as the worker has no other run with the same id.
    async fn check_exclusively(
        &self,
        NamedRun { name, run }: NamedRun,
        tally: &RefCell<Tally>,
    ) -> Result<(), ReplayError> {
        let run_id = &run.execution.run_id;
        while !self.runs_at_worker.borrow_mut().insert(run_id.clone()) {
            sleep(Duration::from_millis(1)).await;
        }

        self.judge(name, &run, tally).await?;
        self.runs_at_worker.borrow_mut().remove(run_id);
        Ok(())
    }
}
