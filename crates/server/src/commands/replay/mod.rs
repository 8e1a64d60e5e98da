//! `mainstay replay -- WORKER`: checks a worker's code against recorded histories, or asks it about a workflow at an earlier event.

mod sources;
mod tally;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_workflow_testing::replay::{Run, StandIn};
use mainstay_workflow_testing::{junit, shown};
use tokio::time::{Instant, sleep};

use super::supervised::{self, Stop};
use crate::child::{self, Child};
use crate::client::ClientFlags;
use crate::output::{printable, printable_json, say, tell};
use crate::serve::test_server::{TestServer, TestServerFlags};
use crate::{Failure, durations};
use sources::{RunSource, Source};
use tally::Tally;

/// Runs that are read or with the worker at one time.
const AT_ONCE: usize = 16;
/// A process with several workers starts them one after the other. So long after the last new queue, no other is expected.
const QUEUES_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Flags of `replay`.
#[derive(Debug, Args)]
pub struct ReplayFlags {
    /// The namespace to read from. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// A list filter that chooses the workflows. Default: those that are running.
    #[arg(long, short = 'q', value_name = "FILTER", conflicts_with_all = ["workflow_id", "files"])]
    pub query: Option<String>,
    /// Checks only this workflow.
    #[arg(long, short = 'w', value_name = "ID", conflicts_with = "files")]
    pub workflow_id: Option<String>,
    /// Its run. Default: the current one.
    #[arg(long, short = 'r', value_name = "ID", requires = "workflow_id")]
    pub run_id: Option<String>,
    /// Reads histories from JSON files, or from directories of them, instead of a server.
    #[arg(long, value_name = "PATH", num_args = 1..)]
    pub files: Vec<PathBuf>,
    /// Checks at most so many runs: first one of each type and sequence of commands.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
    /// Sends only queries. Otherwise a local activity does run that the new code adds at the very end of a history. Queries
    /// miss commands that are added there, and with Go's SDK also changed activity types.
    #[arg(long)]
    pub queries_only: bool,
    /// Prints the answer to this query of one workflow, instead of checking it.
    #[arg(long, value_name = "QUERY", conflicts_with_all = ["query", "limit", "junit", "queries_only"])]
    pub ask: Option<String>,
    /// An argument of that query, as JSON. Repeatable.
    #[arg(long, value_name = "JSON", requires = "ask")]
    pub input: Vec<String>,
    /// Asks the workflow as it was at this event. Default: at its last.
    #[arg(long, value_name = "EVENT", requires = "ask", value_parser = clap::value_parser!(u32).range(1..))]
    pub at: Option<u32>,
    /// How long the worker may take for its first poll, and for each answer.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = durations::some_seconds)]
    pub timeout: u64,
    /// The port of the server that the worker talks to, for workers that do not read TEMPORAL_ADDRESS. Default: a free one.
    #[arg(long)]
    pub port: Option<u16>,
    /// Writes the results as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// The command that starts your worker. It gets the address of an empty server in TEMPORAL_ADDRESS, and no activity.
    #[arg(last = true, required = true, value_name = "WORKER")]
    pub command: Vec<OsString>,
    #[command(flatten)]
    pub client: ClientFlags,
}

pub fn run(flags: &ReplayFlags) -> ExitCode {
    supervised::run(async {
        let source = Source::open(flags).await?;
        let question = match &flags.ask {
            Some(name) => Some((query_of(name, &flags.input)?, only_run(flags, &source).await?)),
            None => None,
        };
        let stand_in = Arc::new(StandIn::new(Duration::from_secs(flags.timeout)));
        let server =
            TestServer::start(flags.port.unwrap_or(0), &TestServerFlags::default(), 1, [stand_in.clone() as _]).await?;
        let mut command = child::command(&flags.command, server.address);
        command.envs(source.namespace().map(|name| ("TEMPORAL_NAMESPACE", name)));
        let mut worker = Child::spawn(&mut command, unnamed_file()?)?;
        let check = Check {
            flags,
            source,
            stand_in,
            last_new_queue: RefCell::new((0, Instant::now())),
            running: RefCell::default(),
        };
        let work = async {
            check.first_poll().await?;
            match question {
                Some((query, run)) => check.ask(&run, query).await,
                None => check.all().await,
            }
        };
        let ended = tokio::select! {
            verdict = work => Ok(verdict),
            status = worker.ended() => Err(status),
        };
        match ended {
            Ok(Err(Stop::TooSlow(sentence))) => Err(Stop::TooSlow(sentence + &worker.tail())),
            Ok(Err(Stop::Usage(sentence))) if check.stand_in.polled_queues().is_empty() => {
                Err(Stop::Usage(sentence + &worker.tail()))
            }
            Ok(verdict) => verdict,
            Err(status) => {
                Err(Stop::Usage(format!("the worker ended ({status}) before the check did{}", worker.tail())))
            }
        }
    })
}

/// For the worker's output, which is full of the refusals that make it replay.
fn unnamed_file() -> Result<File, Failure> {
    let path = std::env::temp_dir().join(format!("mainstay-replay-{:032x}", TokioRuntime::random()));
    let file = File::options().read(true).append(true).create_new(true).open(&path);
    file.and_then(|file| fs::remove_file(&path).map(|()| file)).map_err(|error| format!("{}: {error}", path.display()))
}

fn query_of(name: &str, input: &[String]) -> Result<WorkflowQuery, Failure> {
    let payload = |json: &String| {
        serde_json::from_str::<serde_json::Value>(json)
            .map_err(|error| format!("--input {json} is not JSON: {error}"))?;
        Ok(Payload {
            metadata: [("encoding".into(), "json/plain".into())].into(),
            data: json.clone().into(),
            ..Payload::default()
        })
    };
    let payloads = input.iter().map(payload).collect::<Result<Vec<_>, Failure>>()?;
    Ok(WorkflowQuery {
        query_type: name.into(),
        query_args: (!payloads.is_empty()).then_some(Payloads { payloads }),
        header: None,
    })
}

async fn only_run(flags: &ReplayFlags, source: &Source) -> Result<Run, Failure> {
    const NOT_ONE: &str = "--ask is about one workflow: name it with --workflow-id, or give one file";
    let is_chosen = flags.workflow_id.is_some() || !flags.files.is_empty();
    let listed: Vec<RunSource> = source.list(flags).take(if is_chosen { 2 } else { 0 }).try_collect().await?;
    let [listed] = &listed[..] else { return Err(NOT_ONE.into()) };
    Ok(source.read(listed, true).await?.ok_or(NOT_ONE)?.1)
}

struct Check<'a> {
    flags: &'a ReplayFlags,
    source: Source,
    stand_in: Arc<StandIn>,
    /// How many queues are polled, and since when.
    last_new_queue: RefCell<(usize, Instant)>,
    /// The run ids that the worker has. Its cache would mix up two files of one run.
    running: RefCell<BTreeSet<String>>,
}

impl Check<'_> {
    async fn first_poll(&self) -> Result<(), Stop> {
        let began = Instant::now();
        while self.stand_in.polled_queues().is_empty() {
            if began.elapsed().as_secs() >= self.flags.timeout {
                return Err(Stop::Usage(format!(
                    "the worker polled no task queue within {} s. It must connect to TEMPORAL_ADDRESS, without TLS, or to the port \
                     of --port; otherwise it may have reached another server",
                    self.flags.timeout
                )));
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Why the run cannot be given to the worker, if it cannot.
    async fn unpolled(&self, run: &Run) -> Option<String> {
        loop {
            let polled = self.stand_in.polled_queues();
            if polled.iter().any(|queue| queue == run.task_queue()) {
                return None;
            }
            self.last_new_queue
                .replace_with(|last| if last.0 == polled.len() { *last } else { (polled.len(), Instant::now()) });
            if self.last_new_queue.borrow().1.elapsed() >= QUEUES_WITHIN {
                return Some(format!(
                    "the worker does not poll task queue {}, only {}",
                    run.task_queue(),
                    polled.join(", ")
                ));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    fn too_slow(&self, run: &Run) -> Stop {
        let (workflow_id, seconds) = (&run.execution.workflow_id, self.flags.timeout);
        Stop::TooSlow(format!("the worker gave no answer about workflow {workflow_id} within {seconds} s"))
    }

    async fn ask(&self, run: &Run, query: WorkflowQuery) -> Result<bool, Stop> {
        let length = run.history.events().len();
        let at = self.flags.at.map_or(length, |at| at as usize);
        if at > length {
            return Err(Stop::Usage(format!("there is no event {at}: the history has events 1 to {length}")));
        }
        let task = run.history.completed_tasks().into_iter().rfind(|task| task.completed <= at);
        let task = task
            .ok_or_else(|| format!("no workflow task had completed by event {at}, so the workflow had no state yet"))?;
        self.unpolled(run).await.map_or(Ok(()), Err)?;
        let answer = self.stand_in.query(run, task, query).await.map_err(|_| self.too_slow(run))?;
        if !(task.completed..=task.last).contains(&at) {
            tell(format_args!("as of event {}: the code had not seen the events behind it", task.last));
        }
        match &answer {
            Ok(result) => say(printable_json(&shown(result.as_ref()))),
            Err(message) => tell(format_args!("mainstay: the query failed: {}", printable(message))),
        }
        Ok(answer.is_ok())
    }

    async fn all(&self) -> Result<bool, Stop> {
        let tally = RefCell::new(Tally::new());
        let limit = self.flags.limit.map_or(usize::MAX, |limit| limit as usize);
        let (mut shapes, mut alike) = (BTreeSet::new(), Vec::new());
        let mut is_first = |listed: &RunSource, run: &Run| {
            let is_first =
                self.flags.limit.is_none() || shapes.insert(xxhash_rust::xxh3::xxh3_64(run.shape().as_bytes()));
            alike.extend((!is_first && alike.len() < limit).then(|| listed.clone()));
            is_first
        };
        let mut checked = self.check(self.source.list(self.flags), &mut is_first, limit, &tally).await;
        if checked.is_ok() {
            let left = limit - tally.borrow().checked();
            checked = self.check(stream::iter(alike).map(Ok).boxed_local(), &mut |_, _| true, left, &tally).await;
        }
        let mut tally = tally.into_inner();
        tally.clear_progress();
        if checked.is_ok() || tally.checked() > 0 {
            tally.print();
        }
        checked?;
        if let Some(file) = &self.flags.junit {
            fs::write(file, junit::document("mainstay replay", &tally.cases()))
                .map_err(|error| format!("--junit {}: {error}", file.display()))?;
        }
        if tally.checked() == 0 {
            return Err(Stop::Usage("no run was checked".into()));
        }
        Ok(tally.failures() == 0)
    }

    /// Checks up to `limit` of the runs that are wanted.
    async fn check(
        &self,
        listed: LocalBoxStream<'_, Result<RunSource, Failure>>,
        is_wanted: &mut dyn FnMut(&RunSource, &Run) -> bool,
        limit: usize,
        tally: &RefCell<Tally>,
    ) -> Result<(), Stop> {
        let read = |listed: RunSource| async move {
            let Some((name, run)) = self.source.read(&listed, self.flags.workflow_id.is_some()).await? else {
                return Ok(None);
            };
            let unpolled = self.unpolled(&run).await.map(|reason| tally.borrow_mut().leave_out(reason));
            Ok::<_, Failure>(unpolled.is_none().then_some((listed, name, run)))
        };
        let runs = listed
            .map_ok(read)
            .try_buffered(AT_ONCE)
            .try_filter_map(|read| std::future::ready(Ok(read.filter(|(listed, _, run)| is_wanted(listed, run)))));
        let one = |(_, name, run): (RunSource, String, Run)| async move {
            while !self.running.borrow_mut().insert(run.execution.run_id.clone()) {
                sleep(Duration::from_millis(1)).await;
            }
            let verdict = self.stand_in.check(&run, self.flags.queries_only).await.map_err(|_| self.too_slow(&run))?;
            self.running.borrow_mut().remove(&run.execution.run_id);
            tally.borrow_mut().add(name, &run, verdict);
            Ok(())
        };
        runs.take(limit).map_err(Stop::from).try_for_each_concurrent(AT_ONCE, one).await
    }
}
