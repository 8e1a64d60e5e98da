//! `mainstay replay -- WORKER`: checks a worker's code against recorded histories, or asks it about a workflow at an earlier event.

mod flags;
pub mod sources;
mod tally;
mod verdict;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_workflow_testing::replay::{Run, StandIn};
use mainstay_workflow_testing::{junit, shown};
use tokio::time::{Instant, sleep};

use super::supervised::{self, Stop};
use crate::Failure;
use crate::child::{self, Child};
use crate::output::{printable, printable_json, say, tell};
use crate::serve::test_server::{TestServer, TestServerFlags};
use flags::Closed;
pub use flags::ReplayFlags;
use sources::{RunSource, Source};
use tally::Tally;

const OPEN: &str = "ExecutionStatus = 'Running'";
const CLOSED_WITHIN: Duration = Duration::from_hours(7 * 24);
const CLOSED_MAX: usize = 1_000;
/// Runs that are read or with the worker at one time.
const AT_ONCE: usize = 16;
/// A process with several workers starts them one after the other. So long after the last new queue, no other is expected.
const QUEUES_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(10);

pub fn run(flags: &ReplayFlags) -> ExitCode {
    supervised::run(async {
        let source = Source::open(flags).await?;
        let question = match &flags.ask {
            Some(name) => Some((
                query_of(name, &flags.input)?,
                only_run(flags, &source).await?,
            )),
            None => None,
        };
        let compared = flags
            .compare
            .as_ref()
            .map(|name| query_of(name, &flags.input))
            .transpose()?;
        let stand_in = Arc::new(StandIn::new(Duration::from_secs(flags.timeout)));
        let server = TestServer::start(
            flags.port.unwrap_or(0),
            &TestServerFlags::default(),
            1,
            [stand_in.clone() as _],
        )
        .await
        .map_err(|error| error.to_string())?;
        let mut command = child::command(&flags.command, server.address);
        command.envs(source.namespace().map(|name| ("TEMPORAL_NAMESPACE", name)));
        let mut worker =
            Child::spawn(&mut command, unnamed_file()?).map_err(|error| error.to_string())?;
        let check = Check {
            flags,
            source,
            compared,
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
            Err(status) => Err(Stop::Usage(format!(
                "the worker ended ({status}) before the check did{}",
                worker.tail()
            ))),
        }
    })
}

/// For the worker's output, which is full of the refusals that make it replay.
fn unnamed_file() -> Result<File, Failure> {
    let path =
        std::env::temp_dir().join(format!("mainstay-replay-{:032x}", TokioRuntime::random()));
    let file = File::options()
        .read(true)
        .append(true)
        .create_new(true)
        .open(&path);
    file.and_then(|file| fs::remove_file(&path).map(|()| file))
        .map_err(|error| format!("{}: {error}", path.display()))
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
    let payloads = input
        .iter()
        .map(payload)
        .collect::<Result<Vec<_>, Failure>>()?;
    Ok(WorkflowQuery {
        query_type: name.into(),
        query_args: (!payloads.is_empty()).then_some(Payloads { payloads }),
        header: None,
    })
}

async fn only_run(flags: &ReplayFlags, source: &Source) -> Result<Run, Failure> {
    const NOT_ONE: &str =
        "--ask is about one workflow: name it with --workflow-id, or give one file";
    let is_chosen = flags.workflow_id.is_some() || !flags.files.is_empty();
    let listed: Vec<RunSource> = source
        .list(flags, String::new())
        .take(if is_chosen { 2 } else { 0 })
        .try_collect()
        .await?;
    let [listed] = &listed[..] else {
        return Err(NOT_ONE.into());
    };
    Ok(source.read(listed, true).await?.ok_or(NOT_ONE)?.1)
}

struct Check<'a> {
    flags: &'a ReplayFlags,
    source: Source,
    compared: Option<WorkflowQuery>,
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
            self.last_new_queue.replace_with(|last| {
                if last.0 == polled.len() {
                    *last
                } else {
                    (polled.len(), Instant::now())
                }
            });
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
        Stop::TooSlow(format!(
            "the worker gave no answer about workflow {workflow_id} within {seconds} s"
        ))
    }

    async fn ask(&self, run: &Run, query: WorkflowQuery) -> Result<bool, Stop> {
        let length = run.history.events().len();
        let at = self.flags.at.map_or(length, |at| at as usize);
        if at > length {
            return Err(Stop::Usage(format!(
                "there is no event {at}: the history has events 1 to {length}"
            )));
        }
        let task = run
            .history
            .completed_tasks()
            .into_iter()
            .rfind(|task| task.completed <= at);
        let task = task.ok_or_else(|| {
            format!(
                "no workflow task had completed by event {at}, so the workflow had no state yet"
            )
        })?;
        self.unpolled(run).await.map_or(Ok(()), Err)?;
        let answer = self
            .stand_in
            .query(run, task, query)
            .await
            .map_err(|_| self.too_slow(run))?;
        if !(task.completed..=task.last).contains(&at) {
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

    async fn all(&self) -> Result<bool, Stop> {
        let flags = self.flags;
        let listed = self
            .source
            .list(flags, flags.query.clone().unwrap_or_else(|| OPEN.into()));
        let mut tallies = vec![self.tally(listed, Tally::new("run", true)).await?];
        tallies[0].print();
        if flags.closed != Closed::Skip
            && flags.query.is_none()
            && flags.workflow_id.is_none()
            && flags.files.is_empty()
        {
            let query = format!(
                "ExecutionStatus != 'Running' AND CloseTime > '{}'",
                jiff::Timestamp::now() - CLOSED_WITHIN
            );
            let listed = self
                .source
                .list(flags, query)
                .take(CLOSED_MAX)
                .boxed_local();
            match self
                .tally(
                    listed,
                    Tally::new("recently closed run", flags.closed == Closed::Fail),
                )
                .await
            {
                Ok(closed) if closed.is_empty() => {}
                Ok(closed) => {
                    closed.print();
                    tallies.push(closed);
                }
                Err(stop) if flags.closed == Closed::Fail => return Err(stop),
                Err(Stop::Usage(why) | Stop::TooSlow(why)) => {
                    say(format_args!(
                        "warning: not all closed runs were checked: {}",
                        printable(&why)
                    ));
                }
            }
        }
        if let Some(file) = &flags.junit {
            let cases: Vec<_> = tallies.iter().flat_map(Tally::cases).collect();
            fs::write(file, junit::document("mainstay replay", &cases))
                .map_err(|error| format!("--junit {}: {error}", file.display()))?;
        }
        if tallies.iter().all(|tally| tally.checked() == 0) {
            return Err(Stop::Usage("no run was checked".into()));
        }
        let has_passed = tallies.iter().all(Tally::has_passed);
        if has_passed && self.compared.is_some() && tallies.iter().all(|tally| tally.answers == 0) {
            return Err(Stop::Usage("no answer was compared".into()));
        }
        Ok(has_passed)
    }

    async fn tally(
        &self,
        listed: LocalBoxStream<'_, Result<RunSource, Failure>>,
        tally: Tally,
    ) -> Result<Tally, Stop> {
        let tally = RefCell::new(tally);
        let limit = self.flags.limit.map_or(usize::MAX, |limit| limit as usize);
        let (mut shapes, mut alike) = (BTreeSet::new(), Vec::new());
        let mut is_first = |listed: &RunSource, run: &Run| {
            let is_first = self.flags.limit.is_none()
                || shapes.insert(xxhash_rust::xxh3::xxh3_64(run.shape().as_bytes()));
            alike.extend((!is_first && alike.len() < limit).then(|| listed.clone()));
            is_first
        };
        let mut checked = self.check(listed, &mut is_first, limit, &tally).await;
        if checked.is_ok() {
            let left = limit - tally.borrow().checked();
            checked = self
                .check(
                    stream::iter(alike).map(Ok).boxed_local(),
                    &mut |_, _| true,
                    left,
                    &tally,
                )
                .await;
        }
        let mut tally = tally.into_inner();
        tally.clear_progress();
        if checked.is_err() && tally.checked() > 0 {
            tally.print();
        }
        checked.map(|()| tally)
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
            let Some((name, run)) = self
                .source
                .read(&listed, self.flags.workflow_id.is_some())
                .await?
            else {
                return Ok(None);
            };
            let unpolled = self
                .unpolled(&run)
                .await
                .map(|reason| tally.borrow_mut().leave_out(reason));
            Ok::<_, Failure>(unpolled.is_none().then_some((listed, name, run)))
        };
        let runs = listed
            .map_ok(read)
            .try_buffered(AT_ONCE)
            .try_filter_map(|read| {
                std::future::ready(Ok(read.filter(|(listed, _, run)| is_wanted(listed, run))))
            });
        let one = |(_, name, run): (RunSource, String, Run)| async move {
            while !self
                .running
                .borrow_mut()
                .insert(run.execution.run_id.clone())
            {
                sleep(Duration::from_millis(1)).await;
            }
            self.judge(name, &run, tally).await?;
            self.running.borrow_mut().remove(&run.execution.run_id);
            Ok(())
        };
        runs.take(limit)
            .map_err(Stop::from)
            .try_for_each_concurrent(AT_ONCE, one)
            .await
    }
}
