//! A load generator for anything that speaks Temporal's gRPC API.
//!
//! A number of clients start workflows and wait for their results, one after the other (a closed loop). Minimal workers
//! run in the same process. A workflow runs N activities in sequence and returns how many ran, so every result is checked.
//! The generator needs only a way to connect to the server and, to report CPU time and memory, its process id.

mod attributes;
mod lists;
mod load;
mod pages;
mod process;
mod reach;
mod repeating;
mod report;
pub mod schedules;
mod server;
mod workers;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use mainstay_calendar::durations::{fractional_seconds, parse_or_number};

pub use lists::Lists;
use load::Load;
pub use pages::Pages;
use process::{CpuMeter, Process};
pub use reach::{ConnectFuture, Connection, Headers, Reach, page};
pub use report::Report;
use server::Server;
pub use writes::Writes;

/// What to do, and to whom.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// The namespace to work in; it must exist.
    #[arg(skip)]
    pub namespace: String,
    /// Clients, each with one workflow at a time.
    #[arg(long, short = 'c', default_value_t = 16)]
    pub clients: usize,
    /// Activities of each workflow, one after the other; with 0 a workflow completes in its first task.
    #[arg(long, short = 'a', default_value_t = 3)]
    pub activities: u32,
    /// Seconds to measure, or a duration such as 5m.
    #[arg(long, short = 'd', default_value_t = 10.0, value_parser = fractional_seconds)]
    pub duration: f64,
    /// Seconds of load before that, not measured.
    #[arg(long, default_value_t = 2.0, value_parser = fractional_seconds)]
    pub warmup: f64,
    /// Measures this many workflows instead of a time.
    #[arg(long)]
    pub count: Option<u64>,
    /// Starts this many workflows before that, which nobody works on and which stay open.
    #[arg(long, default_value_t = 0)]
    pub open: u64,
    /// Seconds until those have something to do. Until then each has a timer, and no task.
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = whole_seconds)]
    pub open_delay: u32,
    /// Pollers of each kind of task. Default: as many as clients, at most 64.
    #[arg(long)]
    pub pollers: Option<usize>,
    /// HTTP/2 connections to spread the calls over.
    #[arg(long, default_value_t = 2)]
    pub connections: usize,
    /// Bytes of payload that each activity gets and returns, besides its number.
    #[arg(long, default_value_t = 0)]
    pub payload: usize,
    /// No sticky task queue: workflow tasks carry the whole history.
    #[arg(long)]
    pub no_sticky: bool,
    /// Workflow types over which workflows are spread.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub types: u64,
    /// Search attributes of each workflow, which are added to the namespace.
    #[arg(long, default_value_t = 0, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(..=5))]
    pub search_attributes: usize,
    /// Measures lists and counts as well, afterwards.
    #[arg(long)]
    pub lists: bool,
    /// Measures pages of the web interface at this address as well, afterwards.
    #[arg(long, value_name = "ADDRESS")]
    pub ui: Option<String>,
    /// Where nodes show their metrics, to report what each wrote per workflow; may be given again.
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub metrics: Vec<String>,
    /// Process id of the server, to report its CPU time and memory (on this machine only).
    #[arg(long)]
    pub pid: Option<u32>,
}

/// Parses `--open-delay`: a number of seconds, or a duration of whole seconds.
fn whole_seconds(text: &str) -> Result<u32, String> {
    let span = parse_or_number(text, Duration::from_secs(1))?;
    let seconds = u32::try_from(span.as_secs())
        .ok()
        .filter(|_| span.subsec_nanos() == 0);
    seconds.ok_or_else(|| format!("it must be whole seconds, at most {}", u32::MAX))
}

/// Runs the load, and blocks until it has ended.
///
/// # Errors
/// A sentence for the user, if the server cannot be reached or the options are invalid.
pub fn run(options: Options, reach: &Arc<dyn Reach>) -> Result<Report, String> {
    if options.clients == 0 || options.connections == 0 {
        return Err("--clients and --connections must be at least 1".into());
    }

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| format!("no threads: {error}"))?;

    let report = runtime.block_on(measure(Arc::new(options), reach));
    // Long polls may be pending for a minute, and their responses are not needed.
    runtime.shutdown_background();
    report
}

/// Runs the benchmark: prepares the server, starts workers and clients, warms up, and measures. CPU time and memory are
/// reported only if the server's process id is given.
async fn measure(options: Arc<Options>, reach: &Arc<dyn Reach>) -> Result<Report, String> {
    let server = Server::connect(
        reach,
        &options.namespace,
        options.connections,
        options.payload,
    )
    .await?;
    let server = Arc::new(server);
    // Add the search attributes that the load will set, and start the workflows that stay open in the background.
    attributes::add(&server, &options).await?;
    load::leave_open(&server, &options).await?;

    workers::start(&server, &options);
    let process = options.pid.map(Process::of).transpose()?;
    let load = Load::start(server.clone(), options.clone());
    tokio::time::sleep(Duration::from_secs_f64(options.warmup.max(0.0))).await;

    let counters_before = writes::begin(reach, &options.metrics).await?;
    let cpu_meter = process.as_ref().map(Process::meter_cpu);
    load.begin();
    let measured = load.end().await;
    let server_cpu = cpu_meter.map(CpuMeter::used);
    let memory = process.as_ref().and_then(Process::memory);

    let mut report = Report::new(&options, measured, server_cpu, memory);
    let completed = report.completed();
    report = report.with_writes(writes::end(reach, counters_before, completed).await?);

    // Lists and pages are measured on the workflows that the load has left in the server.
    if options.lists {
        report = report.with_lists(lists::measure(&server, &options).await?);
    }
    if let Some(address) = &options.ui {
        report = report.with_pages(pages::measure(reach, address, &options).await?);
    }
    Ok(report)
}
