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
use super::source::Source;
use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::output::{Progress, printable, say};

/// For a call, which may have a long history in it.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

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
    missing: usize,
    there: usize,
    refused: usize,
}

pub fn run(flags: &ImportFlags) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    let source = Source::open(&flags.directory, target.namespace())?;
    TokioRuntime::new(1).block_on(import(flags, &target, &source))
}

async fn import(flags: &ImportFlags, target: &Target, source: &Source) -> Result<(), Failure> {
    let (workflows, schedules, name) =
        (source.workflows()?, source.schedules()?, target.namespace());
    let destination = Destination {
        connection: target.connect(Some(ANSWER_WITHIN)).await?,
        name: name.to_owned(),
    };
    let explain = |status| target.explain(&status);
    match (destination.exists().await.map_err(explain)?, flags.dry_run) {
        (true, _) => {}
        (false, true) => say(format_args!("namespace {name} is missing")),
        (false, false) => {
            destination
                .register(&source.record)
                .await
                .map_err(explain)?;
            say(format_args!("namespace {name} is there again"));
        }
    }
    if !flags.dry_run {
        destination
            .add_search_attributes(&source.record)
            .await
            .map_err(explain)?;
    }
    let importer = Importer {
        target,
        dry_run: flags.dry_run,
    };
    let take = async |id: &str| {
        let imported = destination
            .import_workflow(id, source.history(id)?, flags.accept_lost_children)
            .await;
        if imported.is_ok() {
            warn_of_operations(source, id)?;
        }
        Ok(imported)
    };
    let workflows = importer
        .import_all(
            "workflow",
            &workflows,
            async |id| destination.has_workflow(id).await,
            take,
        )
        .await?;
    let take = async |id: &str| Ok(destination.import_schedule(id, source.schedule(id)?).await);
    let schedules = importer
        .import_all(
            "schedule",
            &schedules,
            async |id| destination.has_schedule(id).await,
            take,
        )
        .await?;
    let take = async |id: &str| Ok(destination.import_activity(source.activity(id)?).await);
    let ids = activities_to_start(source)?;
    let activities = importer
        .import_all(
            "activity",
            &ids,
            async |id| destination.has_activity(id).await,
            take,
        )
        .await?;
    for id in source.open_runs(EntityKind::NexusOperation, ListSpace::NexusOperations)? {
        say(format_args!(
            "standalone Nexus operation {} is not imported",
            printable(&id)
        ));
    }
    let (went, came) = if flags.dry_run {
        ("are missing", "are missing")
    } else {
        ("go on", "are back, paused")
    };
    say(format_args!(
        "open workflows: {} {went}, {} are there already",
        workflows.missing, workflows.there
    ));
    say(format_args!(
        "schedules: {} {came}, {} are there already",
        schedules.missing, schedules.there
    ));
    if !ids.is_empty() {
        say(format_args!(
            "standalone activities: {} {went}, {} are there already",
            activities.missing, activities.there
        ));
    }
    match workflows.refused + schedules.refused + activities.refused {
        0 => Ok(()),
        refused => Err(format!(
            "{refused} did not come back, for the reasons above; run this again when these are fixed"
        )),
    }
}

/// A handler calls back once, to the namespace id that the workflow had.
fn warn_of_operations(source: &Source, workflow_id: &str) -> Result<(), Failure> {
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

/// The open standalone activities. Those that an operator has stopped are named instead, since a start would run them.
fn activities_to_start(source: &Source) -> Result<Vec<String>, Failure> {
    let mut ids = Vec::new();
    for id in source.open_runs(EntityKind::Activity, ListSpace::Activities)? {
        if source
            .activity(&id)?
            .activity
            .is_some_and(|it| it.pause.is_some() || it.cancel_requested)
        {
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

/// Goes through workflows, schedules or activities.
struct Importer<'a> {
    target: &'a Target,
    dry_run: bool,
}

impl Importer<'_> {
    /// A rejected one is reported, and does not stop the others. The outer error of `take` is that of the directory.
    async fn import_all(
        &self,
        kind: &str,
        ids: &[String],
        is_there: impl AsyncFn(&str) -> Result<bool, Status>,
        take: impl AsyncFn(&str) -> Result<Result<(), Status>, Failure>,
    ) -> Result<Counts, Failure> {
        let (mut counts, mut progress) = (Counts::default(), Progress::new());
        for (done, id) in ids.iter().enumerate() {
            progress.tell(|| format!("{kind} {done} of {}", ids.len()));
            let shown = printable(id);
            let ended = |status| {
                format!(
                    "at {kind} {shown}: {}; run this again to go on",
                    self.target.explain(&status)
                )
            };
            if is_there(id).await.map_err(ended)? {
                counts.there += 1;
            } else if self.dry_run {
                say(format_args!("{kind} {shown} is missing"));
                counts.missing += 1;
            } else {
                match take(id).await? {
                    Ok(()) => counts.missing += 1,
                    Err(status) if status.code() == Code::AlreadyExists => counts.there += 1,
                    Err(status)
                        if matches!(
                            status.code(),
                            Code::InvalidArgument | Code::FailedPrecondition
                        ) =>
                    {
                        say(format_args!(
                            "{kind} {shown} is refused: {}",
                            printable(status.message())
                        ));
                        counts.refused += 1;
                    }
                    Err(status) => return Err(ended(status)),
                }
            }
        }
        Ok(counts)
    }
}
