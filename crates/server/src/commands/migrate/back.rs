//! `migrate --to`: takes each step of the way back for all namespaces before the next.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_migration::{
    Departure, DepartureOptions, DepartureReport, Error, Finding, Options, Phase,
};

use super::error::{MigrateError, StepError};
use super::flags::MigrateFlags;
use super::host::Connections;
use super::{Moving, closed_since, confirm, finding_lines, print_report, watch};
use crate::output::{printable, say, tell, to_json};

impl Moving for Departure {
    fn report(&self) -> mainstay_migration::Report {
        Self::report(self).report
    }

    async fn name_pollers(&self) -> Result<(), Error> {
        Self::name_pollers(self).await
    }
}

/// Takes the steps that the flags ask for, and prints each namespace's report, even after a failure. Fails if a step has failed
/// or a blocker remains.
pub(super) async fn migrate(flags: &MigrateFlags, is_json: bool) -> Result<(), MigrateError> {
    let names = BTreeSet::from_iter(&flags.namespace);
    if flags.back.to_namespace.is_some() && names.len() != 1 {
        return Err(MigrateError::RenamesSeveral { count: names.len() });
    }

    let host = Arc::new(Connections::open_back(flags).await?);
    let mut departures = Vec::new();
    for name in names {
        departures.push(load(&host, flags, name).await?);
    }
    let outcome = take_steps(&host, flags, &mut departures).await;

    let reports: Vec<DepartureReport> = departures.iter().map(Departure::report).collect();
    if is_json {
        let error = outcome.as_ref().err().map(StepError::printable);
        say(to_json(
            &serde_json::json!({ "namespaces": reports, "error": error }),
        ));
    } else {
        for report in &reports {
            print_departure(report);
        }
    }

    // The error must tell the operator which side is in charge.
    let has_phase = |phase| {
        departures
            .iter()
            .any(|departure| departure.phase() == phase)
    };
    let is_released = flags.abort
        && departures
            .iter()
            .all(|departure| departure.phase() == Phase::Aborted);
    match outcome {
        Err(error @ StepError::Overtaken) => Err(MigrateError::Step(error)),
        Err(error) if has_phase(Phase::Fenced) => Err(MigrateError::StepWhileHeld(error)),
        Err(error) if is_released => Err(MigrateError::CopiesLeft(error)),
        Err(error) => Err(MigrateError::Step(error)),
        Ok(()) if !departures.iter().any(Departure::is_blocked) => Ok(()),
        Ok(()) if has_phase(Phase::Fenced) => Err(MigrateError::BlockedWhileHeld),
        Ok(()) if has_phase(Phase::Open) => Err(MigrateError::Incomplete),
        Ok(()) => Err(MigrateError::Blocked),
    }
}

/// Loads the way back of a namespace, with the progress of earlier commands.
async fn load(
    host: &Arc<Connections>,
    flags: &MigrateFlags,
    name: &str,
) -> Result<Departure, StepError> {
    let options = Options {
        source: name.into(),
        target: flags.back.to_namespace.as_deref().unwrap_or(name).into(),
        namespaces: flags.namespace.clone(),
        closed_since: closed_since(host, flags)?,
        rate: flags.back.to_rate,
        is_dry_run: flags.dry_run,
    };
    let options = DepartureOptions {
        options,
        replaces: flags.back.replace,
        accepts_repeats: flags.accept_repeats,
        announce: Arc::new(|found: &Finding| {
            let problem = printable(&found.problem);
            tell(format_args!(
                "in the way: {} {:?}: {problem}",
                found.kind, found.id
            ));
        }),
    };

    let loaded = Departure::load(host.clone(), options).await;
    loaded.map_err(|error| host.step_error(error))
}

/// Aborts, finishes, prepares, or makes the cutover. A blocker ends it early without an error: the reports name it.
async fn take_steps(
    host: &Connections,
    flags: &MigrateFlags,
    departures: &mut [Departure],
) -> Result<(), StepError> {
    let explain = |error| host.step_error(error);
    if flags.accept_leftovers {
        departures.iter_mut().for_each(Departure::accept_leftovers);
    }

    if flags.abort {
        return abort(departures).await.map_err(explain);
    }
    if flags.finish {
        return finish(departures).await.map_err(explain);
    }

    // A repeated cutover copies nothing for a namespace that is open already, and does not copy ahead from a held one.
    let is_cutover = !flags.dry_run && !flags.prepare;
    let mut pending: Vec<_> = departures
        .iter_mut()
        .filter(|departure| !is_cutover || departure.phase() != Phase::Open)
        .collect();
    for departure in &mut pending {
        departure.begin().await.map_err(explain)?;
    }
    for departure in &pending {
        if !is_cutover || departure.phase() != Phase::Fenced {
            departure.prepare().await.map_err(explain)?;
        }
    }
    if !is_cutover || pending.iter().any(|departure| departure.is_blocked()) {
        return Ok(());
    }

    if !flags.yes && !pending.is_empty() {
        for departure in &pending {
            for line in finding_lines("loss", &Departure::report(departure).losses) {
                tell(line);
            }
        }
        confirm(host, &pending)?;
    }

    // The namespaces may call each other, so none is opened unless all are copied.
    for departure in &pending {
        departure.copy_rest().await.map_err(explain)?;
        if departure.is_blocked() {
            return Ok(());
        }
    }
    for departure in departures.iter() {
        departure.open().await.map_err(explain)?;
    }
    tell(format_args!(
        "The target is open. Start workers and clients with the address of {}.",
        host.target
    ));

    let watched = watch(host, departures, Duration::from_secs(flags.watch));
    watched.await.map_err(explain)
}

/// Aborts for all namespaces, after checking that each may. Each source is released even if the target fails for another.
async fn abort(departures: &[Departure]) -> Result<(), Error> {
    for departure in departures {
        departure.check_abort().await?;
    }

    let mut outcome = Ok(());
    for departure in departures {
        let aborted = departure.abort().await;
        outcome = outcome.and(aborted);
    }
    outcome
}

/// Finishes for all namespaces, after checking that each may.
async fn finish(departures: &[Departure]) -> Result<(), Error> {
    for departure in departures {
        departure.check_finish()?;
    }

    for departure in departures {
        departure.finish().await?;
    }
    Ok(())
}

/// Prints what the way in prints, and then what is deleted and lost. What is in the way was printed when it was found.
fn print_departure(departure: &DepartureReport) {
    print_report(&departure.report);
    if departure.deleted_runs > 0 {
        say(format_args!("  deleted runs: {}", departure.deleted_runs));
    }
    for line in finding_lines("loss", &departure.losses) {
        say(line);
    }
}
