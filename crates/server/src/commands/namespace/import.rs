//! `namespace import DIRECTORY`. Only what the cluster does not have is imported. So a workflow that has ended since
//! does not run again, and the command is idempotent: it can be repeated after an interruption, or with another restore
//! point for what was rejected.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use mainstay_base::EntityKind;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_shard::ListSpace;
use tonic::{Code, Status};

use super::destination::Destination;
use super::error::NamespaceError;
use super::source::Source;
use crate::client::{ClientFlags, Target};
use crate::output::{Progress, printable, say};

/// Generous, since a call may carry a long history.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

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

/// What became of all workflows, schedules or activities.
#[derive(Default)]
struct Counts {
    /// Those that the cluster lacked. Unless this is a dry run, they were imported.
    missing: usize,
    present: usize,
    refused: usize,
}

/// Imports what the cluster lacks of a namespace in a restored directory.
pub fn run(flags: &ImportFlags) -> Result<(), NamespaceError> {
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    let source = Source::open(&flags.directory, target.namespace())?;
    TokioRuntime::new(1).block_on(import(flags, &target, &source))
}

/// Imports the namespace itself, and then its workflows, schedules and standalone activities.
async fn import(
    flags: &ImportFlags,
    target: &Target,
    source: &Source,
) -> Result<(), NamespaceError> {
    let workflow_ids = source.workflows()?;
    let schedule_ids = source.schedules()?;
    let destination = Destination {
        connection: target.connect(Some(CALL_TIMEOUT)).await?,
        name: target.namespace().to_owned(),
    };
    import_settings(source, &destination, flags.dry_run)
        .await
        .map_err(|status| target.call_error(&status))?;

    let importer = Importer {
        target,
        dry_run: flags.dry_run,
    };

    let has_workflow = async |id: &str| destination.has_workflow(id).await;
    let import_workflow = async |id: &str| {
        let imported = destination
            .import_workflow(id, source.history(id)?, flags.accept_lost_children)
            .await;
        if imported.is_ok() {
            // A Nexus operation that the workflow has started may never deliver its result to the imported run.
            warn_of_operations(source, id)?;
        }
        Ok(imported)
    };
    let workflows = importer
        .import_all("workflow", &workflow_ids, has_workflow, import_workflow)
        .await?;

    let has_schedule = async |id: &str| destination.has_schedule(id).await;
    let import_schedule =
        async |id: &str| Ok(destination.import_schedule(id, source.schedule(id)?).await);
    let schedules = importer
        .import_all("schedule", &schedule_ids, has_schedule, import_schedule)
        .await?;

    let activity_ids = activities_to_start(source)?;
    let has_activity = async |id: &str| destination.has_activity(id).await;
    let import_activity =
        async |id: &str| Ok(destination.import_activity(source.activity(id)?).await);
    let activities = importer
        .import_all("activity", &activity_ids, has_activity, import_activity)
        .await?;

    for id in source.open_runs(EntityKind::NexusOperation, ListSpace::NexusOperations)? {
        say(format_args!(
            "standalone Nexus operation {} is not imported",
            printable(&id)
        ));
    }

    let had_activities = !activity_ids.is_empty();
    print_counts(
        &workflows,
        &schedules,
        had_activities.then_some(&activities),
        flags.dry_run,
    );
    match workflows.refused + schedules.refused + activities.refused {
        0 => Ok(()),
        count => Err(NamespaceError::Refused { count }),
    }
}

/// Creates the namespace if the cluster lacks it, and adds its search attributes.
async fn import_settings(
    source: &Source,
    destination: &Destination,
    dry_run: bool,
) -> Result<(), Status> {
    let name = &destination.name;
    let exists = destination.exists().await?;

    if dry_run {
        if !exists {
            say(format_args!("namespace {name} is missing"));
        }
        return Ok(());
    }

    if !exists {
        destination.register(&source.record).await?;
        say(format_args!("namespace {name} is there again"));
    }
    destination.add_search_attributes(&source.record).await
}

/// Prints the summary. `activities` is `None` if the backup has none to start.
fn print_counts(
    workflows: &Counts,
    schedules: &Counts,
    activities: Option<&Counts>,
    dry_run: bool,
) {
    let run_outcome = if dry_run { "are missing" } else { "go on" };
    let schedule_outcome = if dry_run {
        "are missing"
    } else {
        "are back, paused"
    };

    say(format_args!(
        "open workflows: {} {run_outcome}, {} are there already",
        workflows.missing, workflows.present
    ));
    say(format_args!(
        "schedules: {} {schedule_outcome}, {} are there already",
        schedules.missing, schedules.present
    ));
    if let Some(activities) = activities {
        say(format_args!(
            "standalone activities: {} {run_outcome}, {} are there already",
            activities.missing, activities.present
        ));
    }
}

/// Warns of an imported workflow's started Nexus operations. A handler calls back only once, and to the namespace id
/// that the workflow had.
fn warn_of_operations(source: &Source, workflow_id: &str) -> Result<(), NamespaceError> {
    for started in source.started_operations(workflow_id)? {
        say(format_args!(
            "workflow {} waits for Nexus operation {} of endpoint {}. No result will come if its handler has ended or this namespace was \
             deleted: then reset the workflow to before event {}, or terminate it",
            printable(workflow_id),
            printable(&started.operation),
            printable(&started.endpoint),
            started.scheduled_event_id
        ));
    }
    Ok(())
}

/// Returns the ids of the open standalone activities. Those that an operator has stopped are printed instead, since a
/// start would run them.
fn activities_to_start(source: &Source) -> Result<Vec<String>, NamespaceError> {
    let mut ids = Vec::new();
    for id in source.open_runs(EntityKind::Activity, ListSpace::Activities)? {
        let activity = source.activity(&id)?.activity;
        let is_stopped =
            activity.is_some_and(|activity| activity.pause.is_some() || activity.cancel_requested);
        if is_stopped {
            say(format_args!(
                "activity {} is not imported: it was paused or asked to cancel",
                printable(&id)
            ));
        } else {
            ids.push(id);
        }
    }
    Ok(ids)
}

/// The loop that workflows, schedules and activities share.
struct Importer<'a> {
    target: &'a Target,
    dry_run: bool,
}

impl Importer<'_> {
    /// Imports each item that the cluster lacks. One that the cluster rejects is reported, and does not stop the others.
    ///
    /// The outer error of `import` is a failure to read the directory; the inner one is the cluster's answer.
    async fn import_all(
        &self,
        kind: &'static str,
        ids: &[String],
        exists: impl AsyncFn(&str) -> Result<bool, Status>,
        import: impl AsyncFn(&str) -> Result<Result<(), Status>, NamespaceError>,
    ) -> Result<Counts, NamespaceError> {
        let mut counts = Counts::default();
        let mut progress = Progress::new();

        for (done, id) in ids.iter().enumerate() {
            progress.tell(|| format!("{kind} {done} of {}", ids.len()));
            let printed_id = printable(id);
            let interrupted = |status| NamespaceError::Interrupted {
                kind,
                id: id.clone(),
                source: Box::new(self.target.call_error(&status)),
            };

            if exists(id).await.map_err(interrupted)? {
                counts.present += 1;
                continue;
            }
            if self.dry_run {
                say(format_args!("{kind} {printed_id} is missing"));
                counts.missing += 1;
                continue;
            }

            // `missing` counts what the cluster lacked, so it includes what is imported now.
            let Err(status) = import(id).await? else {
                counts.missing += 1;
                continue;
            };
            match status.code() {
                Code::AlreadyExists => counts.present += 1,
                Code::InvalidArgument | Code::FailedPrecondition => {
                    say(format_args!(
                        "{kind} {printed_id} is refused: {}",
                        printable(status.message())
                    ));
                    counts.refused += 1;
                }
                _ => return Err(interrupted(status)),
            }
        }

        Ok(counts)
    }
}
