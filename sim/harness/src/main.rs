//! `mainstay-sim`: plays scenarios for many seeds, one seed again, a failing one smaller, and deliberate bugs until
//! they are found.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, Subcommand};
use mainstay_sim::runner::batch::{self, Batch, Code};
use mainstay_sim::runner::report::{self, Line};
use mainstay_sim::runner::{
    Seeds, What, api_coverage, baseline, costs, judge, marks, minimize, mutation_test, name,
    output, page, scale_out, search, shape, stored, subprocess,
};
use mainstay_sim::{Kept, Mutant, Shape, coverage, fault, play, play_with, say};
use mainstay_sim_runtime::{Handle, trace};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

/// A Mainstay cluster in a simulated world, where one seed decides everything.
///
/// Exit codes: 0 clean, 1 an invariant was violated, 2 wrong usage, 3 not deterministic, 4 a run did not end in time,
/// 5 a long series left a coverage mark, a method or a request field unused.
#[derive(Parser)]
#[command(name = "mainstay-sim", version)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Play a scenario for many seeds.
    Run {
        #[command(flatten)]
        what: What,
        #[command(flatten)]
        seeds: Seeds,
        /// Show which faults met which capabilities.
        #[arg(long)]
        coverage: bool,
        /// Show how often each coverage mark was reached.
        #[arg(long)]
        marks: bool,
        /// Show how often each method and request field was used.
        #[arg(long)]
        api: bool,
        /// Write a JUnit report to this file, with the replay command of each failure.
        #[arg(long, value_name = "FILE")]
        junit: Option<PathBuf>,
    },
    /// Keep the shapes that reach new coverage, and play mutations of them beside fresh seeds.
    Search {
        /// The directory of the shapes. Those that fail go to `failed` in it.
        corpus: PathBuf,
        #[command(flatten)]
        what: What,
        #[command(flatten)]
        seeds: Seeds,
    },
    /// Play one seed again and show what happens.
    Replay {
        #[command(flatten)]
        case: Case,
        /// Only the result and the hash.
        #[arg(long)]
        quiet: bool,
        /// Write the run as a page to this file.
        #[arg(long)]
        page: Option<PathBuf>,
        /// Write the log of each group to this directory, as the tests of `mainstay-shard` replay them.
        #[arg(long)]
        logs: Option<PathBuf>,
        /// Show what the nodes log, as `warn` or `openraft=info,mainstay_node=debug` say it.
        #[arg(long)]
        log: Option<String>,
    },
    /// Count what a calm cluster does for a workflow and while it is idle, and compare that with the recorded amounts.
    Costs {
        /// The seed.
        #[arg(default_value_t = 1)]
        seed: u64,
    },
    /// Play fixed cases: scripts of calls and faults that state what must happen.
    Baseline(baseline::Options),
    /// Make a failing seed smaller: fewer faults and operations, the same violation.
    Minimize {
        #[command(flatten)]
        case: Case,
        /// Store what is left as a shape, for `replay --shape` and as a regression test.
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
    },
    /// Play many seeds and write `report.json`, `junit.xml`, and `page.html` of the first that failed.
    Report {
        #[command(flatten)]
        what: What,
        #[command(flatten)]
        seeds: Seeds,
        /// Where.
        #[arg(long, default_value = ".")]
        to: PathBuf,
    },
    /// Play each deliberate bug until it is found.
    Mutants {
        /// Most seeds for each.
        #[arg(long, default_value_t = 200)]
        seeds: u64,
        /// Only this one.
        #[arg(long, value_enum)]
        only: Option<Mutant>,
    },
    /// Count messages, bytes and entries for each workflow on clusters of several sizes.
    ScaleOut(scale_out::Sizes),
    /// Apply the oracles to the histories that a round of the stress test has exported.
    Judge {
        /// The directory of the round.
        directory: PathBuf,
    },
    /// The child process of a series.
    #[command(name = subprocess::COMMAND, hide = true)]
    Subprocess {
        #[arg(long)]
        twice: bool,
    },
}

/// One run.
#[derive(clap::Args)]
struct Case {
    /// The seed.
    #[arg(required_unless_present = "shape")]
    seed: Option<u64>,
    /// A stored shape instead of a drawn one. A seed then changes only how its tasks interleave.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scenario", "mutant", "level"])]
    shape: Option<PathBuf>,
    #[command(flatten)]
    what: What,
}

impl Case {
    fn shape(&self) -> Result<Shape, stored::Error> {
        let Some(path) = &self.shape else {
            return Ok(shape(self.what, self.seed.unwrap_or_default()));
        };
        stored::read(path).map(|stored| Shape {
            seed: self.seed.unwrap_or(stored.seed),
            ..stored
        })
    }

    fn show(&self, line: &Line) {
        if self.shape.is_some() {
            batch::show_result(line)
        } else {
            batch::show(self.what, line)
        }
    }
}

fn refuse(error: impl std::fmt::Display) -> Code {
    eprintln!("{error}");
    Code::Usage
}

fn simulated_time(out: &mut Writer<'_>) -> fmt::Result {
    if Handle::try_current().is_ok() {
        write!(out, "{:>14.6}", trace::now().as_secs_f64())
    } else {
        Ok(())
    }
}

fn main() -> ExitCode {
    let code = match Arguments::parse().task {
        Task::Run {
            what,
            seeds,
            coverage,
            marks,
            api,
            junit,
        } => run(what, seeds, [coverage, marks, api], junit.as_deref()),
        Task::Replay {
            case,
            quiet,
            page,
            logs,
            log,
        } => {
            if let Some(filter) = log {
                tracing_subscriber::fmt()
                    .with_env_filter(EnvFilter::new(filter))
                    .with_timer(simulated_time as fn(&mut Writer<'_>) -> fmt::Result)
                    .with_ansi(false)
                    .init();
            }
            replay(&case, quiet, (page.as_deref(), logs.as_deref()))
        }
        Task::Search {
            corpus,
            what,
            seeds,
        } => search::run(what, seeds, &corpus).unwrap_or_else(refuse),
        Task::Minimize { case, save } => smaller(&case, save.as_deref()).unwrap_or_else(refuse),
        Task::Report { what, seeds, to } => written(what, seeds, &to),
        Task::Mutants { seeds, only } => mutation_test::hunt(seeds, only),
        Task::Costs { seed } => costs::run(seed),
        Task::Baseline(options) => baseline::run(&options).unwrap_or_else(refuse),
        Task::ScaleOut(sizes) => scale_out::run(&sizes),
        Task::Judge { directory } => judge::run(&directory).unwrap_or_else(refuse),
        Task::Subprocess { twice } => {
            subprocess::serve(twice).map_or_else(refuse, |()| Code::Clean)
        }
    };
    ExitCode::from(code as u8)
}

fn run(
    what: What,
    seeds: Seeds,
    [coverage, reached, api]: [bool; 3],
    junit: Option<&Path>,
) -> Code {
    let write = |text: &str| {
        let failed =
            |file: &Path, error| refuse(format!("{} cannot be written: {error}", file.display()));
        junit.and_then(|file| {
            std::fs::write(file, text)
                .err()
                .map(|error| failed(file, error))
        })
    };
    // Said before an hour of work, not after it.
    if let Some(code) = write("") {
        return code;
    }
    let batch = Batch::play(what, seeds);
    if coverage {
        say!("{}", coverage::show(&batch.coverage, fault::NAMES));
    }
    if reached {
        output::print(marks::table(&marks::of(&batch.lines)));
    }
    if api {
        output::print(api_coverage::table(&api_coverage::of(&batch.lines)));
    }
    write(&report::junit(&name(&what.scenario), &batch.lines)).unwrap_or_else(|| batch.code())
}

fn written(what: What, seeds: Seeds, to: &Path) -> Code {
    // Said before an hour of work, not after it.
    if let Err(error) =
        std::fs::create_dir_all(to).and_then(|()| std::fs::write(to.join("report.json"), ""))
    {
        eprintln!("{} cannot be written: {error}", to.display());
        return Code::Usage;
    }
    let batch = Batch::play(what, seeds);
    let scenario = name(&what.scenario);
    let files = [
        (
            "report.json",
            report::json(&scenario, &batch.lines, &batch.coverage),
        ),
        ("junit.xml", report::junit(&scenario, &batch.lines)),
        ("page.html", worst_page(what, &batch)),
    ];
    for (file, text) in files {
        if let Err(error) = std::fs::write(to.join(file), text) {
            eprintln!("{} cannot be written: {error}", to.join(file).display());
            return Code::Usage;
        }
    }
    batch.code()
}

/// The first run that failed, or else the first one, as a page.
fn worst_page(what: What, batch: &Batch) -> String {
    let failed = batch
        .lines
        .iter()
        .find(|line| line.failure.is_some())
        .or(batch.lines.first());
    let Some(line) = failed else {
        return String::new();
    };
    let outcome = play_with(
        &shape(what, line.seed),
        false,
        Kept {
            messages: true,
            logs: false,
        },
    );
    let failure = outcome.result.as_ref().err().map(String::as_str);
    page::page(
        &format!("{} seed {}", name(&what.scenario), line.seed),
        &outcome.trace,
        failure,
    )
}

fn replay(case: &Case, quiet: bool, (file, logs): (Option<&Path>, Option<&Path>)) -> Code {
    let shape = match case.shape() {
        Ok(shape) => shape,
        Err(error) => return refuse(error),
    };
    let (what, seed, began) = (case.what, shape.seed, Instant::now());
    if !quiet {
        say!(
            "{:?}",
            Shape {
                operations: Vec::new(),
                ..shape.clone()
            }
        );
    }
    let outcome = play_with(
        &shape,
        !quiet,
        Kept {
            messages: file.is_some(),
            logs: logs.is_some(),
        },
    );
    for (knob, value) in outcome.knobs.iter().filter(|_| !quiet) {
        say!("knob {knob}: {value}");
    }
    for delayed in outcome.delays.iter().filter(|it| !quiet && it.count > 0) {
        say!(
            "delays of {}{}: {} for {:?} in all, up to {:?}",
            delayed.place,
            if delayed.is_slow { " (slow)" } else { "" },
            delayed.count,
            delayed.total,
            delayed.longest
        );
    }
    say!(
        "trace {:032x}, {} bytes on wires",
        outcome.trace.hash,
        outcome.trace.bytes
    );
    let line = Line::of(seed, &outcome, began.elapsed());
    case.show(&line);
    if let Some(file) = file {
        let failure = line.failure.as_ref().map(|(_, reason)| reason.as_str());
        let title = format!("{} seed {seed}", name(&what.scenario));
        if let Err(error) = std::fs::write(file, page::page(&title, &outcome.trace, failure)) {
            eprintln!("{} cannot be written: {error}", file.display());
            return Code::Usage;
        }
    }
    if let Some(directory) = logs {
        for (group, log) in &line.report.logs {
            let file = directory.join(format!("{}-{group}.log", name(&what.scenario)));
            if let Err(error) = std::fs::write(&file, log) {
                eprintln!("{} cannot be written: {error}", file.display());
                return Code::Usage;
            }
        }
    }
    Code::of(&line)
}

fn smaller(case: &Case, save: Option<&Path>) -> Result<Code, stored::Error> {
    let shape = case.shape()?;
    let seed = shape.seed;
    // Said before minutes of work, not after them.
    save.map_or(Ok(()), |file| stored::write(file, &shape))?;
    let mut told = |shape: &Shape| {
        say!(
            "{} faults, {} operations",
            shape.faults.len(),
            shape.operations.len()
        )
    };
    told(&shape);
    let Some(least) = minimize::minimize(&shape, &mut told) else {
        say!("seed {seed} does not fail");
        return Ok(Code::Clean);
    };
    save.map_or(Ok(()), |file| stored::write(file, &least))?;
    let began = Instant::now();
    let outcome = play(&least, true);
    say!("what is left of seed {seed}:");
    if let Some(delays) = &least.delays {
        say!("  {delays:?}");
    }
    for fault in &least.faults {
        say!("  {fault:?}");
    }
    for operation in &least.operations {
        say!("  {operation:?}");
    }
    let line = Line::of(seed, &outcome, began.elapsed());
    case.show(&line);
    Ok(Code::of(&line))
}
