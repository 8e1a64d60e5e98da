//! `migrate`: takes each step of `mainstay_migration` for all namespaces before the next.

mod back;
mod back_flags;
mod ended_grants;
mod error;
mod flags;
mod host;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_base::Timestamp;
use mainstay_migration::{Error, Finding, Findings, Host, Migration, Options, Phase, Report};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::global_flags::Global;
use crate::output::{printable, say, tell, to_json, wants_json};
use crate::times;
use ended_grants::EndedGrants;
pub use error::MigrateError;
use error::StepError;
pub use flags::MigrateFlags;
pub(crate) use host::Connections;

/// How often the source is asked for its pollers after the cutover.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// The move of one namespace, in either direction.
trait Moving {
    fn report(&self) -> Report;

    /// Adds a warning to the report for each worker that has polled the source since the target was opened.
    async fn name_pollers(&self) -> Result<(), Error>;
}

impl Moving for Migration {
    fn report(&self) -> Report {
        Self::report(self)
    }

    async fn name_pollers(&self) -> Result<(), Error> {
        Self::name_pollers(self).await
    }
}

/// Takes the steps that the flags choose, and prints a report for each namespace, also if a step has failed.
pub fn run(global: &Global, flags: &MigrateFlags) -> Result<(), MigrateError> {
    let is_json = wants_json(global)?;
    let mut runtime = TokioRuntime::new(1);
    if flags.is_way_back() {
        runtime.block_on(back::migrate(flags, is_json))
    } else {
        runtime.block_on(migrate(flags, is_json))
    }
}

/// Takes the steps that the flags ask for, and prints each namespace's report, even after a failure. Fails if a step
/// has failed or a blocker remains.
async fn migrate(flags: &MigrateFlags, is_json: bool) -> Result<(), MigrateError> {
    let host = Arc::new(Connections::open(flags).await?);
    let mut migrations = load(&host, flags).await?;
    let outcome = take_steps(&host, flags, &mut migrations).await;

    let reports: Vec<Report> = migrations.iter().map(Migration::report).collect();
    if is_json {
        let error = outcome.as_ref().err().map(StepError::printable);
        say(to_json(
            &serde_json::json!({ "namespaces": reports, "error": error }),
        ));
    } else {
        for report in &reports {
            print_report(report);
        }
    }

    // A fenced source has its activity queues and schedules paused, which the error must tell the operator.
    let is_fenced = migrations
        .iter()
        .any(|migration| migration.phase() == Phase::Fenced);
    match outcome {
        Err(error @ StepError::Overtaken) => Err(MigrateError::Step(error)),
        Err(error) if is_fenced => Err(MigrateError::StepWhileFenced(error)),
        Err(error) => Err(MigrateError::Step(error)),
        Ok(()) if !migrations.iter().any(Migration::is_blocked) => Ok(()),
        // `--finish` could not pass on all that forgotten clients have sent to the source.
        Ok(()) if flags.finish => Err(MigrateError::Undelivered),
        Ok(()) if flags.abort => Err(MigrateError::StillFenced),
        Ok(()) if is_fenced => Err(MigrateError::BlockedWhileFenced),
        Ok(()) => Err(MigrateError::Blocked),
    }
}

fn closed_since(host: &Connections, flags: &MigrateFlags) -> Result<Option<Timestamp>, StepError> {
    flags
        .closed_since
        .as_ref()
        .map(|text| times::parse(text, host.now()))
        .transpose()
        .map_err(StepError::InvalidClosedSince)
}

/// Loads the migration of each namespace, with the progress of earlier commands, and applies `--skip`.
async fn load(host: &Arc<Connections>, flags: &MigrateFlags) -> Result<Vec<Migration>, StepError> {
    let explain = |error| host.step_error(error);
    let closed_since = closed_since(host, flags)?;

    let mut migrations = Vec::new();
    for name in BTreeSet::from_iter(&flags.namespace) {
        let options = Options {
            source: name.clone(),
            target: name.clone(),
            namespaces: flags.namespace.clone(),
            closed_since,
            rate: flags.source.from_rate,
            is_dry_run: flags.dry_run,
        };
        migrations.push(
            Migration::load(host.clone(), options)
                .await
                .map_err(explain)?,
        );
    }

    for id in &flags.skip {
        let mut is_known = false;
        for migration in &mut migrations {
            is_known |= migration.skip(id).await.map_err(explain)?;
        }
        if !is_known {
            return Err(StepError::UnknownSkip { id: id.clone() });
        }
    }

    for id in &flags.moved {
        let mut is_known = false;
        for migration in &mut migrations {
            is_known |= migration.move_anyway(id).await.map_err(explain)?;
        }
        if !is_known {
            return Err(StepError::UnknownMove { id: id.clone() });
        }
    }
    if flags.accept_leftovers {
        migrations.iter_mut().for_each(Migration::accept_leftovers);
    }

    Ok(migrations)
}

/// Aborts, finishes, prepares, or makes the cutover. A blocker ends it early without an error: the reports name it.
///
/// To prepare is to copy ahead while the source works. The cutover then fences the source by pausing its activity
/// queues and schedules, copies the rest, and opens the target to clients and workers.
async fn take_steps(
    host: &Connections,
    flags: &MigrateFlags,
    migrations: &mut [Migration],
) -> Result<(), StepError> {
    let explain = |error| host.step_error(error);
    if flags.abort {
        return abort(host, migrations, flags.accept_repeats)
            .await
            .map_err(explain);
    }
    // To finish is to terminate the source's runs, and to pass on what forgotten clients have sent there.
    if flags.finish {
        return finish(migrations).await.map_err(explain);
    }

    // A repeated cutover leaves out the namespaces that are open already, and does not copy ahead from a fenced source.
    let is_cutover = !flags.dry_run && !flags.prepare;
    let mut pending: Vec<_> = migrations
        .iter_mut()
        .filter(|migration| !is_cutover || migration.phase() != Phase::Open)
        .collect();
    // What the source cannot do is said before anything changes, also if no question is asked.
    for migration in &pending {
        migration.examine().await.map_err(explain)?;
        if is_cutover && flags.yes {
            for line in finding_lines("warning", &migration.report().warnings) {
                tell(line);
            }
        }
    }

    // `begin` creates the namespace at the target, where it does no work yet. All must begin before one is prepared.
    for migration in &mut pending {
        migration.begin().await.map_err(explain)?;
    }
    for migration in &pending {
        if !is_cutover || migration.phase() != Phase::Fenced {
            migration.prepare().await.map_err(explain)?;
        }
    }
    if !is_cutover || pending.iter().any(|migration| migration.is_blocked()) {
        return Ok(());
    }

    if !flags.yes && !pending.is_empty() {
        confirm(host, &pending)?;
    }

    // The namespaces may call each other, so none is opened unless all are copied.
    for migration in &pending {
        migration.copy_rest().await.map_err(explain)?;
    }
    if pending.iter().any(|migration| migration.is_blocked()) {
        return Ok(());
    }
    for migration in &pending {
        migration.open().await.map_err(explain)?;
    }
    tell(format_args!(
        "The target is open. Start workers and clients with the address of {}.",
        host.target
    ));

    watch(host, migrations, Duration::from_secs(flags.watch))
        .await
        .map_err(explain)
}

/// Aborts all migrations, after checking that each may be aborted.
async fn abort(
    host: &Connections,
    migrations: &mut [Migration],
    accept_repeats: bool,
) -> Result<(), Error> {
    for migration in migrations.iter() {
        migration.check_abort(accept_repeats)?;
    }

    for migration in migrations {
        let before = EndedGrants::of(&host.target).await;
        migration.abort(accept_repeats).await?;
        EndedGrants::of(&host.target).await.tell_since(&before);
    }
    Ok(())
}

/// Finishes all migrations, after checking that each may be finished.
async fn finish(migrations: &mut [Migration]) -> Result<(), Error> {
    for migration in migrations.iter() {
        migration.check_finish()?;
    }

    for migration in migrations {
        migration.finish().await?;
    }
    Ok(())
}

/// Shows the warnings and the expected pause, and waits until the operator has stopped the source's workers.
///
/// The answer may come from a pipe too, so that a script can stop its workers as late as a person would.
fn confirm(host: &Connections, pending: &[&mut impl Moving]) -> Result<(), StepError> {
    for migration in pending {
        for line in finding_lines("warning", &migration.report().warnings) {
            tell(line);
        }
    }

    let pause_seconds: Option<f64> = pending
        .iter()
        .map(|migration| migration.report().estimated_pause_seconds)
        .sum();
    if let Some(seconds) = pause_seconds {
        tell(format_args!(
            "Nothing blocks the cutover. It will take about {}.",
            format_duration(seconds)
        ));
    }
    tell(format_args!(
        "Stop all workers and clients that use {}. Then type yes:",
        host.source
    ));

    let mut answer = String::new();
    match std::io::stdin().read_line(&mut answer) {
        Ok(_) if answer.trim().eq_ignore_ascii_case("yes") => Ok(()),
        _ => Err(StepError::NotConfirmed {
            answer: answer.trim().to_owned(),
        }),
    }
}

/// Warns once of each worker that still polls the source. That takes time: a poll that began before the cutover shows
/// only when it is repeated.
async fn watch(
    host: &Connections,
    migrations: &[impl Moving],
    duration: Duration,
) -> Result<(), Error> {
    let deadline = host.uptime().saturating_add(duration);
    if duration.is_zero() {
        return Ok(());
    }
    tell(format_args!(
        "Looking for forgotten workers for {}.",
        format_duration(duration.as_secs_f64())
    ));

    let mut reported = BTreeSet::new();
    while let Some(left) = deadline.checked_sub(host.uptime()) {
        host.sleep(left.min(WATCH_INTERVAL)).await;

        for migration in migrations {
            migration.name_pollers().await?;
            for warning in migration.report().warnings.listed {
                if warning.kind == "worker" && reported.insert(warning.id.clone()) {
                    tell(format_args!(
                        "warning: worker {:?} still polls the source",
                        warning.id
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Rounds up to seconds or, from two minutes on, to minutes.
fn format_duration(seconds: f64) -> String {
    if seconds < 120.0 {
        format!("{} s", seconds.ceil())
    } else {
        format!("{} min", (seconds / 60.0).ceil())
    }
}

/// Formats warnings or blockers, each with its remedy.
fn finding_lines(label: &str, findings: &Findings) -> Vec<String> {
    let listed = findings.listed.iter();
    let mut lines: Vec<_> = listed.map(|finding| finding_line(label, finding)).collect();

    if findings.omitted > 0 {
        lines.push(format!("  and {} more {label}s", findings.omitted));
    }
    lines
}

fn finding_line(label: &str, finding: &Finding) -> String {
    format!(
        "  {label}: {} {:?}: {}\n    remedy: {}",
        finding.kind,
        finding.id,
        printable(&finding.problem),
        printable(&finding.remedy)
    )
}

/// Prints a namespace's phase, the counts that are not zero, its pause, and its findings.
fn print_report(report: &Report) {
    say(format_args!(
        "namespace {}, phase: {}",
        printable(&report.namespace),
        report.phase
    ));

    if let Some(version) = &report.source_version {
        say(format_args!(
            "  version of the source: {}",
            printable(version)
        ));
    }

    let counts = [
        ("open runs", report.open_runs),
        ("closed runs", report.closed_runs),
        ("schedules", report.schedules),
        ("standalone activities", report.standalone_activities),
        ("copied runs", report.copied_runs),
        ("terminated runs", report.terminated_runs),
        ("delivered requests", report.delivered_requests),
    ];
    for (label, count) in counts {
        if count > 0 {
            say(format_args!("  {label}: {count}"));
        }
    }

    let times = [
        ("lag of the source's lists", report.list_lag_seconds),
        ("estimated pause", report.estimated_pause_seconds),
        ("pause", report.pause_seconds),
    ];
    for (label, seconds) in times {
        if let Some(seconds) = seconds {
            say(format_args!("  {label}: {}", format_duration(seconds)));
        }
    }

    if let Some(rules) = report.filter_rules {
        say(format_args!("  filter rules that fit the source: {rules}"));
    }

    let warnings = finding_lines("warning", &report.warnings);
    let blockers = finding_lines("blocker", &report.blockers);
    for line in warnings.into_iter().chain(blockers) {
        say(line);
    }
}
