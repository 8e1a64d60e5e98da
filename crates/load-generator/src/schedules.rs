//! Measures the cost of many schedules: their creation, the idle load while none is due, and the delay when many are due
//! in the same minute.
//!
//! No worker polls for the workflows that they start. A workflow's delay is its start time on the server minus its
//! scheduled time.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::schedule::v1 as schedule;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_calendar::durations::fractional_seconds;
use prost_types::Timestamp;

use crate::process::{CpuMeter, Memory, Process};
use crate::reach::Reach;
use crate::report::{mebibytes, milliseconds, quantile_ms};
use crate::server::{Client, Server, seconds};

const PAGE_SIZE: i32 = 1_000;
const MINUTE: u64 = 60;
/// Added to the time that the creation of the schedules should take, so that all exist before they must act.
const HEADROOM: Duration = Duration::from_secs(5);
/// A workflow that has not started so long after its time counts as missing.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How far in the future the idle schedules are due.
const IDLE_DUE_IN_S: u64 = Duration::from_hours(400 * 24).as_secs();

/// Which schedules to make, and where.
#[derive(Clone, Debug, Args)]
pub struct ScheduleOptions {
    /// The namespace to work in; it must exist.
    #[arg(skip)]
    pub namespace: String,
    /// Schedules that act in a year.
    #[arg(long, default_value_t = 100_000)]
    pub count: u64,
    /// Schedules that act at the same minute, soon.
    #[arg(long, default_value_t = 10_000)]
    pub firing: u64,
    /// Clients that create them.
    #[arg(long, short = 'c', default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..))]
    pub clients: u64,
    /// Seconds of rest in which the server's CPU time is read.
    #[arg(long, default_value_t = 20.0, value_parser = fractional_seconds)]
    pub idle: f64,
    /// Process id of the server, to report its CPU time and memory (on this machine only).
    #[arg(long)]
    pub pid: Option<u32>,
}

/// The results of the benchmark of schedules.
#[derive(Debug)]
pub struct Schedules {
    options: ScheduleOptions,
    /// How long it took to create the idle schedules.
    creating: Duration,
    /// The server's CPU seconds per second while no schedule was due.
    idle: Option<f64>,
    memory: Option<Memory>,
    /// How long it took to create the schedules that are due soon.
    creating_due: Duration,
    /// The delay of each workflow's start, in ascending order.
    late: Vec<Duration>,
    /// The server's CPU time from about a second before the due time until all starts were listed.
    tick_cpu: Option<Duration>,
    /// The number of due schedules that started nothing.
    missing: u64,
    /// The number of workflows beyond one for each due schedule.
    surplus: u64,
    /// A hash of how many workflows each schedule started, for comparing runs.
    digest: u64,
}

/// Runs the benchmark, and blocks until it is done.
///
/// # Errors
/// A sentence for the user, if the server cannot be reached or refuses a call.
pub fn run(options: ScheduleOptions, reach: &Arc<dyn Reach>) -> Result<Schedules, String> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    runtime
        .map_err(|error| format!("no threads: {error}"))?
        .block_on(measure(options, reach))
}

/// Runs the benchmark of schedules. It creates `count` schedules that are not due soon, and measures the idle server.
/// Then it creates `firing` schedules that are due in the same minute, and measures how late their workflows start.
async fn measure(options: ScheduleOptions, reach: &Arc<dyn Reach>) -> Result<Schedules, String> {
    // Two connections, and no padding of payloads.
    let server = Arc::new(Server::connect(reach, &options.namespace, 2, 0).await?);
    let process = options.pid.map(Process::of).transpose()?;

    let began = Instant::now();
    create(
        &server,
        &options,
        "idle",
        options.count,
        now_s() + IDLE_DUE_IN_S,
    )
    .await?;
    let creating = began.elapsed();

    let cpu_meter = process.as_ref().map(Process::meter_cpu);
    tokio::time::sleep(Duration::from_secs_f64(options.idle.max(0.0))).await;
    let idle_cpu = cpu_meter.map(CpuMeter::used);
    let idle = idle_cpu.map(|used| used.as_secs_f64() / options.idle.max(f64::MIN_POSITIVE));
    let memory = process.as_ref().and_then(Process::memory);

    // The others are due at the first full minute by which they exist, even if their creation is half as fast.
    let per_schedule = creating.div_f64(options.count.max(1) as f64);
    let ready_s =
        now_s() + (per_schedule.mul_f64(2.0 * options.firing as f64) + HEADROOM).as_secs();
    let due_s = (ready_s / MINUTE + 1) * MINUTE;

    let began = Instant::now();
    create(&server, &options, "due", options.firing, due_s).await?;
    let creating_due = began.elapsed();
    if now_s() >= due_s {
        return Err("the schedules were not there in time: ask for fewer".into());
    }

    // The wait must not count as the cost of the starts, so the meter begins just before they are due.
    let wait_s = due_s.saturating_sub(1).saturating_sub(now_s());
    tokio::time::sleep(Duration::from_secs(wait_s)).await;
    let cpu_meter = process.as_ref().map(Process::meter_cpu);
    let starts = await_starts(&server, &options, due_s).await?;
    let tick_cpu = cpu_meter.map(CpuMeter::used);

    let mut late: Vec<Duration> = starts.values().flatten().copied().collect();
    late.sort_unstable();
    let has_started = |number: &u64| starts.get(number).is_some_and(|delays| !delays.is_empty());
    let missing = (0..options.firing)
        .filter(|number| !has_started(number))
        .count() as u64;
    let surplus = (late.len() as u64 + missing).saturating_sub(options.firing);
    // A hash of how many workflows each schedule started, for comparing runs of the benchmark.
    let digest = starts.iter().fold(0, |digest, (number, delays)| {
        fnv_mix(fnv_mix(digest, *number), delays.len() as u64)
    });

    Ok(Schedules {
        options,
        creating,
        idle,
        memory,
        creating_due,
        late,
        tick_cpu,
        missing,
        surplus,
        digest,
    })
}

/// Creates `count` schedules that act once, at `due_s` seconds since the epoch. `label` becomes a part of their ids.
async fn create(
    server: &Arc<Server>,
    options: &ScheduleOptions,
    label: &'static str,
    count: u64,
    due_s: u64,
) -> Result<(), String> {
    let mut creating = tokio::task::JoinSet::new();
    for client in 0..options.clients {
        let numbers = (client..count).step_by(usize::try_from(options.clients).unwrap_or(1));
        let server = server.clone();
        let mut connection = server.client();
        creating.spawn(async move {
            for number in numbers {
                connection
                    .create_schedule(create_request(&server, label, number, due_s))
                    .await?;
            }
            Ok::<(), tonic::Status>(())
        });
    }

    while let Some(created) = creating.join_next().await {
        created
            .map_err(|error| error.to_string())?
            .map_err(|status| format!("a schedule was refused: {status}"))?;
    }
    Ok(())
}

/// The request for a schedule that acts once, at the first full minute from `due_s - 1` on, in seconds since the
/// epoch. Its workflow type and task queue are named after the benchmark's run and `label`.
fn create_request(
    server: &Server,
    label: &str,
    number: u64,
    due_s: u64,
) -> api::CreateScheduleRequest {
    let name = format!("{}-{label}", server.run);
    let id = format!("{name}-{number}");
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: id.clone(),
        workflow_type: Some(WorkflowType { name: name.clone() }),
        task_queue: Some(TaskQueue {
            name,
            ..TaskQueue::default()
        }),
        ..NewWorkflowExecutionInfo::default()
    };

    let spec = schedule::ScheduleSpec {
        interval: vec![schedule::IntervalSpec {
            interval: seconds(MINUTE as i64),
            phase: None,
        }],
        start_time: Some(Timestamp {
            seconds: due_s as i64 - 1,
            nanos: 0,
        }),
        ..schedule::ScheduleSpec::default()
    };
    let state = schedule::ScheduleState {
        limited_actions: true,
        remaining_actions: 1,
        ..Default::default()
    };
    let action = schedule::schedule_action::Action::StartWorkflow(workflow);

    api::CreateScheduleRequest {
        namespace: server.namespace.clone(),
        schedule_id: id.clone(),
        schedule: Some(schedule::Schedule {
            spec: Some(spec),
            action: Some(schedule::ScheduleAction {
                action: Some(action),
            }),
            state: Some(state),
            ..schedule::Schedule::default()
        }),
        identity: server.identity.clone(),
        request_id: id,
        ..api::CreateScheduleRequest::default()
    }
}

/// Waits until there is a workflow for each due schedule, or [`START_TIMEOUT`] has passed. Returns the delays of the
/// workflows by the number of their schedule.
async fn await_starts(
    server: &Server,
    options: &ScheduleOptions,
    due_s: u64,
) -> Result<BTreeMap<u64, Vec<Duration>>, String> {
    let mut client = server.client();
    let query = format!("WorkflowType = '{}-due'", server.run);
    let deadline = Instant::now() + START_TIMEOUT;
    let refused = |status: tonic::Status| format!("it does not tell what was started: {status}");

    loop {
        let request = api::CountWorkflowExecutionsRequest {
            namespace: server.namespace.clone(),
            query: query.clone(),
        };
        let count = client
            .count_workflow_executions(request)
            .await
            .map_err(refused)?
            .into_inner()
            .count;
        if count >= options.firing as i64 || Instant::now() > deadline {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    list_delays(&mut client, server, query, due_s)
        .await
        .map_err(refused)
}

/// Lists the workflows that match `query`, and groups their delays by the number of their schedule.
async fn list_delays(
    client: &mut Client,
    server: &Server,
    query: String,
    due_s: u64,
) -> Result<BTreeMap<u64, Vec<Duration>>, tonic::Status> {
    let mut starts: BTreeMap<u64, Vec<Duration>> = BTreeMap::new();
    let mut next_page_token = bytes::Bytes::new();
    loop {
        let request = api::ListWorkflowExecutionsRequest {
            namespace: server.namespace.clone(),
            page_size: PAGE_SIZE,
            query: query.clone(),
            next_page_token,
        };
        let page = client.list_workflow_executions(request).await?.into_inner();

        for info in page.executions {
            let id = info.execution.unwrap_or_default().workflow_id;
            // A workflow's id is the id of its schedule, followed by the scheduled time.
            let rest = id
                .strip_prefix(&format!("{}-due-", server.run))
                .unwrap_or_default();
            let number = rest
                .split('-')
                .next()
                .and_then(|number| number.parse().ok())
                .unwrap_or(u64::MAX);

            let started = info.start_time.unwrap_or_default();
            let started =
                Duration::new(started.seconds.unsigned_abs(), started.nanos.unsigned_abs());
            starts
                .entry(number)
                .or_default()
                .push(started.saturating_sub(Duration::from_secs(due_s)));
        }

        next_page_token = page.next_page_token;
        if next_page_token.is_empty() {
            return Ok(starts);
        }
    }
}

fn now_s() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}

/// Adds a number to a digest, with the step of FNV-1a.
fn fnv_mix(digest: u64, number: u64) -> u64 {
    number.to_be_bytes().iter().fold(digest, |digest, byte| {
        (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

impl Schedules {
    /// Whether each schedule that was due started one workflow.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.missing == 0 && self.surplus == 0
    }
}

impl fmt::Display for Schedules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate =
            |count: u64, took: Duration| count as f64 / took.as_secs_f64().max(f64::MIN_POSITIVE);
        let ScheduleOptions { count, firing, .. } = self.options;

        writeln!(
            f,
            "created    {count} schedules, {:.0} per second, by {} clients",
            rate(count, self.creating),
            self.options.clients
        )?;
        if let Some(idle) = self.idle {
            writeln!(f, "idle       {:.2} % of one core", idle * 100.0)?;
        }
        if let Some(memory) = self.memory {
            let now = mebibytes(memory.now);
            let peak = mebibytes(memory.peak);
            writeln!(f, "memory     {now:.0} MiB resident, {peak:.0} MiB at most")?;
        }

        writeln!(
            f,
            "created    {firing} schedules of the same minute, {:.0} per second",
            rate(firing, self.creating_due)
        )?;
        let [p50, p99, max] = [500, 990, 1000].map(|per_mille| quantile_ms(&self.late, per_mille));
        writeln!(
            f,
            "started    {} workflows, late by p50 {p50:.0} ms, p99 {p99:.0} ms, max {max:.0} ms",
            self.late.len()
        )?;
        if let Some(cpu) = self.tick_cpu.filter(|_| firing > 0) {
            writeln!(
                f,
                "server     {:.2} ms of CPU per start",
                milliseconds(cpu) / firing as f64
            )?;
        }

        if !self.is_good() {
            writeln!(
                f,
                "wrong      {} schedules started nothing, {} workflows too many",
                self.missing, self.surplus
            )?;
        }
        writeln!(f, "digest     {:016x}", self.digest)
    }
}
