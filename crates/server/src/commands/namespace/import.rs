//! `namespace import DIRECTORY`: its flags, and what it prints.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use clap::Args;
use mainstay_base::sync::lock;
use mainstay_migration::restore::{Notice, Restore, RestoreError, RestoreOptions, Summary};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::error::NamespaceError;
use super::source::Source;
use crate::client::{ClientFlags, Target};
use crate::commands::migrate::Connections;
use crate::output::{Progress, printable, say};

/// Flags of `namespace import`.
#[derive(Debug, Args)]
pub struct ImportFlags {
    /// A data directory that `mainstay backup restore` created. No server may be running on it.
    #[arg(value_name = "DIRECTORY")]
    pub directory: PathBuf,
    /// The namespace; created if the cluster does not have it. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// Lists what is missing in the cluster, and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Imports parents even if children that they wait for are lost. The parents see those children as ended.
    #[arg(long)]
    pub accept_lost_children: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Imports what the cluster lacks of a namespace in a restored directory.
pub fn run(flags: &ImportFlags) -> Result<(), NamespaceError> {
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    let source = Source::open(&flags.directory, target.namespace())?;
    let summary = TokioRuntime::new(1).block_on(import(flags, &target, &source))?;

    print_summary(&summary, flags.dry_run);
    let refused_activities = summary.activities.unwrap_or_default().refused;
    match summary.workflows.refused + summary.schedules.refused + refused_activities {
        0 => Ok(()),
        count => Err(NamespaceError::Refused { count }),
    }
}

async fn import(
    flags: &ImportFlags,
    target: &Target,
    source: &Source,
) -> Result<Summary, NamespaceError> {
    let host = Arc::new(Connections::to_target_only(target).await?);
    let options = RestoreOptions {
        is_dry_run: flags.dry_run,
        accepts_lost_children: flags.accept_lost_children,
    };
    let progress = Mutex::new(Progress::new());
    let tell = |notice: Notice<'_>| print_notice(notice, &progress);

    let outcome = Restore::new(host, source, options, &tell).run().await;
    outcome.map_err(|error| match error {
        RestoreError::Backup(error) => error.into(),
        RestoreError::Settings(status) => target.call_error(&status).into(),
        RestoreError::Interrupted { kind, id, status } => NamespaceError::Interrupted {
            kind,
            id,
            source: Box::new(target.call_error(&status)),
        },
    })
}

fn print_notice(notice: Notice<'_>, progress: &Mutex<Progress>) {
    match notice {
        Notice::Progress { kind, done, total } => {
            lock(progress).tell(|| format!("{kind} {done} of {total}"));
        }
        Notice::Missing { kind, id } => say(format_args!("{kind} {} is missing", printable(id))),
        Notice::Created { kind, id } => {
            say(format_args!("{kind} {} is there again", printable(id)));
        }
        Notice::Refused { kind, id, reason } => say(format_args!(
            "{kind} {} is refused: {}",
            printable(id),
            printable(reason)
        )),
        Notice::StoppedActivity { id } => say(format_args!(
            "activity {} is not imported: it was paused or asked to cancel",
            printable(id)
        )),
        Notice::StandaloneOperation { id } => say(format_args!(
            "standalone Nexus operation {} is not imported",
            printable(id)
        )),
        Notice::AwaitedOperation {
            workflow_id,
            operation,
        } => say(format_args!(
            "workflow {} waits for Nexus operation {} of endpoint {}. No result will come if its handler has ended or this namespace was \
             deleted: then reset the workflow to before event {}, or terminate it",
            printable(workflow_id),
            printable(&operation.operation),
            printable(&operation.endpoint),
            operation.scheduled_event_id
        )),
    }
}

fn print_summary(summary: &Summary, dry_run: bool) {
    let run_outcome = if dry_run { "are missing" } else { "go on" };
    let schedule_outcome = if dry_run {
        "are missing"
    } else {
        "are back, paused"
    };

    say(format_args!(
        "open workflows: {} {run_outcome}, {} are there already",
        summary.workflows.missing, summary.workflows.present
    ));
    say(format_args!(
        "schedules: {} {schedule_outcome}, {} are there already",
        summary.schedules.missing, summary.schedules.present
    ));
    if let Some(activities) = summary.activities {
        say(format_args!(
            "standalone activities: {} {run_outcome}, {} are there already",
            activities.missing, activities.present
        ));
    }
}
