//! `migrate`: takes each step of `mainstay_migration` for all namespaces before the next.

mod ended_grants;
mod flags;
mod host;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_migration::{Error, Finding, Findings, Host, Migration, Options, Phase, Report};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::global_flags::Global;
use crate::output::{printable, say, tell, to_json, wants_json};
use crate::{Failure, times};
use ended_grants::EndedGrants;
pub use flags::MigrateFlags;
use host::Connections;

const WATCH_EVERY: Duration = Duration::from_secs(5);

pub fn run(global: &Global, flags: &MigrateFlags) -> Result<(), Failure> {
    let is_json = wants_json(global)?;
    TokioRuntime::new(1).block_on(async {
        let host = Arc::new(Connections::open(flags).await?);
        let mut all = load(&host, flags).await.map_err(|error| host.explain(&error))?;
        let ended = take_steps(&host, flags, &mut all).await.map_err(|error| host.explain(&error));
        let reports: Vec<Report> = all.iter().map(Migration::report).collect();
        if is_json {
            say(to_json(&serde_json::json!({ "namespaces": reports, "error": ended.as_ref().err() })));
        } else {
            reports.iter().for_each(show);
        }
        let is_fenced = all.iter().any(|it| it.phase() == Phase::Fenced);
        let state = if is_fenced {
            ". The source is fenced and the target is held: repeat the command, or go back with --abort"
        } else {
            ""
        };
        match ended {
            Err(problem) => Err(format!("{problem}{state}")),
            Ok(()) if !all.iter().any(Migration::is_blocked) => Ok(()),
            Ok(()) if flags.finish => Err("not all that happened at the source has reached the target".into()),
            Ok(()) if is_fenced => Err(format!("the migration is blocked{state}")),
            Ok(()) => Err("the migration is blocked. The source is unchanged".into()),
        }
    })
}

async fn load(host: &Arc<Connections>, flags: &MigrateFlags) -> Result<Vec<Migration>, Error> {
    let closed_since = flags
        .closed_since
        .as_ref()
        .map(|text| times::parse(text, host.now()))
        .transpose();
    let closed_since =
        closed_since.map_err(|problem| Error::Refused(format!("--closed-since: {problem}")))?;
    let mut all = Vec::new();
    for name in BTreeSet::from_iter(&flags.namespace) {
        let (source, target, namespaces) = (name.clone(), name.clone(), flags.namespace.clone());
        let options = Options {
            source,
            target,
            namespaces,
            closed_since,
            rate: flags.source.from_rate,
            is_dry_run: flags.dry_run,
        };
        all.push(Migration::load(host.clone(), options).await?);
    }
    for id in &flags.skip {
        let mut is_known = false;
        for one in &mut all {
            is_known |= one.skip(id).await?;
        }
        if !is_known {
            return Err(Error::Refused(format!(
                "--skip must name a workflow of the source, got {id:?}"
            )));
        }
    }
    Ok(all)
}

async fn take_steps(
    host: &Connections,
    flags: &MigrateFlags,
    all: &mut [Migration],
) -> Result<(), Error> {
    if flags.abort || flags.finish {
        all.iter().try_for_each(|one| {
            if flags.abort {
                one.check_abort(flags.accept_repeats)
            } else {
                one.check_finish()
            }
        })?;
        for one in all {
            if flags.abort {
                let before = EndedGrants::of(&host.target).await;
                one.abort(flags.accept_repeats).await?;
                EndedGrants::of(&host.target).await.tell_since(&before);
            } else {
                one.finish().await?;
            }
        }
        return Ok(());
    }
    let is_cutover = !flags.dry_run && !flags.prepare;
    let mut held: Vec<_> = all
        .iter_mut()
        .filter(|one| !is_cutover || one.phase() != Phase::Open)
        .collect();
    for one in &mut held {
        one.begin().await?;
    }
    for one in held
        .iter()
        .filter(|one| !is_cutover || one.phase() != Phase::Fenced)
    {
        one.prepare().await?;
    }
    if !is_cutover || held.iter().any(|one| one.is_blocked()) {
        return Ok(());
    }
    if !flags.yes && !held.is_empty() {
        confirm(host, &held)?;
    }
    for one in &held {
        one.copy_rest().await?;
    }
    if held.iter().any(|one| one.is_blocked()) {
        return Ok(());
    }
    for one in &held {
        one.open().await?;
    }
    tell(format_args!(
        "The target is open. Start workers and clients with the address of {}.",
        host.target
    ));
    watch(host, all, Duration::from_secs(flags.watch)).await
}

/// It reads a pipe too, so that a script can stop its workers as late as a person would.
fn confirm(host: &Connections, held: &[&mut Migration]) -> Result<(), Error> {
    held.iter()
        .flat_map(|one| lines("warning", &one.report().warnings))
        .for_each(tell);
    if let Some(seconds) = held
        .iter()
        .map(|one| one.report().estimated_pause_seconds)
        .sum()
    {
        tell(format_args!(
            "Nothing blocks the cutover. It will take about {}.",
            shown(seconds)
        ));
    }
    tell(format_args!(
        "Stop all workers and clients that use {}. Then type yes:",
        host.source
    ));
    let mut answer = String::new();
    match std::io::stdin().read_line(&mut answer) {
        Ok(_) if answer.trim().eq_ignore_ascii_case("yes") => Ok(()),
        _ => Err(Error::Refused(format!(
            "expected yes, got {:?}; --yes does not ask",
            answer.trim()
        ))),
    }
}

/// A poll that began before the cutover shows only when it is repeated.
async fn watch(host: &Connections, all: &[Migration], duration: Duration) -> Result<(), Error> {
    let (deadline, mut named) = (host.uptime().saturating_add(duration), BTreeSet::new());
    if duration.is_zero() {
        return Ok(());
    }
    tell(format_args!(
        "Looking for forgotten workers for {}.",
        shown(duration.as_secs_f64())
    ));
    while let Some(left) = deadline.checked_sub(host.uptime()) {
        host.sleep(left.min(WATCH_EVERY)).await;
        for one in all {
            one.name_pollers().await?;
            let pollers = one
                .report()
                .warnings
                .listed
                .into_iter()
                .filter(|it| it.kind == "worker" && named.insert(it.id.clone()));
            pollers.for_each(|it| {
                tell(format_args!(
                    "warning: worker {:?} still polls the source",
                    it.id
                ))
            });
        }
    }
    Ok(())
}

fn shown(seconds: f64) -> String {
    if seconds < 120.0 {
        format!("{} s", seconds.ceil())
    } else {
        format!("{} min", (seconds / 60.0).ceil())
    }
}

fn lines(label: &str, findings: &Findings) -> Vec<String> {
    let line = |Finding {
                    kind,
                    id,
                    problem,
                    remedy,
                }: &Finding| {
        format!(
            "  {label}: {kind} {id:?}: {}\n    remedy: {}",
            printable(problem),
            printable(remedy)
        )
    };
    let more = (findings.omitted > 0).then(|| format!("  and {} more {label}s", findings.omitted));
    findings.listed.iter().map(line).chain(more).collect()
}

fn show(report: &Report) {
    say(format_args!(
        "namespace {}, phase: {}",
        printable(&report.namespace),
        report.phase
    ));
    let counts = [
        ("open runs", report.open_runs),
        ("closed runs", report.closed_runs),
        ("schedules", report.schedules),
        ("standalone activities", report.standalone_activities),
        ("copied runs", report.copied_runs),
        ("terminated runs", report.terminated_runs),
        ("delivered requests", report.delivered_requests),
    ];
    let counts = counts
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .map(|(label, count)| (label, count.to_string()));
    let times = [
        ("estimated pause", report.estimated_pause_seconds),
        ("pause", report.pause_seconds),
    ];
    let times = times
        .into_iter()
        .filter_map(|(label, seconds)| Some((label, shown(seconds?))));
    counts
        .chain(times)
        .for_each(|(label, value)| say(format_args!("  {label}: {value}")));
    lines("warning", &report.warnings)
        .into_iter()
        .chain(lines("blocker", &report.blockers))
        .for_each(say);
}
