//! `workflow import FILE`: continues an open workflow from its history in a backup or on Temporal, as a new run.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::temporal::common::v1::{Callback, callback::Variant};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_base::limits::IMPORT_FILE_SIZE_MAX;
use mainstay_http::{Events, HistoryFile, UnknownNames};
use mainstay_nexus::address::SYSTEM_CALLBACK;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use prost::Message;

use super::error::{ImportError, ImportFileError};
use super::last_task;
use crate::client::profile::Profile;
use crate::client::{ClientError, ClientFlags, Target};
use crate::output::{printable, say, tell};

/// Flags of `workflow import`.
#[derive(Debug, Args)]
pub struct ImportFlags {
    /// The file with the history; - reads it from the standard input.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The namespace to import into. Also TEMPORAL_NAMESPACE. Default: the one that the file names, or else default.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// The workflow id, for a history that names none, as those of older Temporal servers.
    #[arg(long, short = 'w', value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub workflow_id: Option<String>,
    /// Terminates the workflow's open run, if it has one. Without this flag the import is then rejected.
    #[arg(long)]
    pub terminate_running: bool,
    /// Imports the workflow even if children that it waits for are lost; it sees them as ended. Without this flag,
    /// import the children first.
    #[arg(long)]
    pub accept_lost_children: bool,
    /// For a file that was cut short: if it ends with the commands of a workflow task, leaves that task's result out,
    /// so that a worker runs the task again.
    #[arg(long)]
    pub redo_last_task: bool,
    /// The reason that the new history records.
    #[arg(long, value_name = "TEXT", default_value = "goes on from a backup")]
    pub reason: String,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Why [`read`] has failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it has more than {max} bytes, which is the limit for a history as JSON")]
    TooLarge { max: u64 },
}

/// Reads and checks a history file, and has the server continue its workflow.
pub fn run(flags: &ImportFlags) -> Result<(), ImportError> {
    let in_file = |source| ImportError::File {
        path: flags.file.clone(),
        source,
    };

    let text = read(&flags.file).map_err(|error| in_file(error.into()))?;
    let descriptors = Events::new().map_err(|reason| ImportError::Descriptors { reason })?;
    let mut file = descriptors
        .read_history(&text)
        .map_err(|reason| in_file(ImportFileError::Malformed { reason }))?;
    warn_of_unknown(&file.unknown);
    let workflow_id = complete_start(&mut file, flags.workflow_id.as_deref()).map_err(in_file)?;
    let HistoryFile {
        mut events,
        namespace,
        ..
    } = file;

    // A file that ends with the commands of a workflow task may have been cut among them. `--redo-last-task` drops that
    // task's completion (the event id `completed`) and all that follows, so that a worker runs the task again.
    // Without the flag there is no warning: the whole history of nearly every waiting workflow ends this way.
    let count = events.len();
    let redone = last_task::unconfirmed(&events).filter(|_| flags.redo_last_task);
    if let Some(completed) = redone {
        events.truncate(completed - 1);
    }

    // The server checks too, but a history that is too large would not reach it.
    mainstay_engine::check_past(&workflow_id, &events)
        .map_err(|refusal| in_file(refusal.into()))?;
    warn_of_operations(&events);

    let target = Target::new(
        &flags.client.connect,
        choose_namespace(flags, namespace)?.as_deref(),
    )?;
    let namespace = target.namespace().to_owned();
    let request = ImportWorkflowRequest {
        namespace: namespace.clone(),
        workflow_id: workflow_id.clone(),
        history: Some(RawHistory { events }),
        reason: flags.reason.clone(),
        identity: format!("mainstay workflow import, process {}", std::process::id()),
        request_id: String::new(),
        terminate_running: flags.terminate_running,
        accept_lost_children: flags.accept_lost_children,
        fork: None,
    };
    let response = TokioRuntime::new(1).block_on(async {
        let response = target.admin().await?.import_workflow(request).await;
        response.map_err(|status| ImportError::Refused(target.call_error(&status)))
    })?;

    say(format_args!(
        "workflow {} goes on in namespace {}, as run {}",
        printable(&workflow_id),
        printable(&namespace),
        response.into_inner().run_id
    ));
    if let Some(completed) = redone {
        say(format_args!(
            "events {completed} to {count} are left out: a worker runs the last workflow task again"
        ));
    } else if flags.redo_last_task {
        say("no event is left out: the file does not end within the commands of a workflow task");
    }
    Ok(())
}

/// Reads a file, or the standard input for `-`, up to the size that a history may have as JSON.
pub fn read(file: &Path) -> Result<Vec<u8>, ReadError> {
    let max = IMPORT_FILE_SIZE_MAX as u64;

    let mut text = Vec::new();
    if file == Path::new("-") {
        io::stdin().lock().take(max + 1).read_to_end(&mut text)?;
    } else if fs::metadata(file)?.len() > max {
        return Err(ReadError::TooLarge { max });
    } else {
        // A named pipe reports no length, so the read is bounded too.
        fs::File::open(file)?.take(max + 1).read_to_end(&mut text)?;
    }

    if text.len() as u64 > max {
        return Err(ReadError::TooLarge { max });
    }
    Ok(text)
}

/// Warns of each Nexus operation that has started and not ended. Its handler sends the result to the cluster that
/// called it, with a token that only that cluster accepts.
fn warn_of_operations(events: &[prost::bytes::Bytes]) {
    let mut started = BTreeSet::new();
    for event in events
        .iter()
        .filter_map(|event| HistoryEvent::decode(event.clone()).ok()?.attributes)
    {
        match event {
            Attributes::NexusOperationStartedEventAttributes(attributes) => {
                started.insert(attributes.scheduled_event_id)
            }
            Attributes::NexusOperationCompletedEventAttributes(attributes) => {
                started.remove(&attributes.scheduled_event_id)
            }
            Attributes::NexusOperationFailedEventAttributes(attributes) => {
                started.remove(&attributes.scheduled_event_id)
            }
            Attributes::NexusOperationCanceledEventAttributes(attributes) => {
                started.remove(&attributes.scheduled_event_id)
            }
            Attributes::NexusOperationTimedOutEventAttributes(attributes) => {
                started.remove(&attributes.scheduled_event_id)
            }
            _ => false,
        };
    }

    for id in started {
        tell(format_args!(
            "warning: the Nexus operation of event {id} has started; its result arrives only if this cluster started it and it has not ended \
since. Otherwise reset the workflow to before that event. The workflow can cancel it only if you have write in its handler's \
namespace, or cluster:admin"
        ));
    }
}

/// Warns of the fields and enum values in the file that were left out.
fn warn_of_unknown(unknown: &UnknownNames) {
    if !unknown.names.is_empty() {
        let names = unknown
            .names
            .iter()
            .map(|name| printable(name))
            .collect::<Vec<_>>()
            .join(", ");
        let more = if unknown.has_more { ", and more" } else { "" };
        tell(format_args!(
            "warning: fields and values that this release does not know are left out: {names}{more}"
        ));
    }
}

/// Brings the first event of an older server's history up to date. Returns the id of the workflow to import:
/// `given_id` (from `--workflow-id`), or else the history's own.
fn complete_start(
    file: &mut HistoryFile,
    given_id: Option<&str>,
) -> Result<String, ImportFileError> {
    let first = file.events.first_mut().ok_or(ImportFileError::NoStart)?;
    let mut event = HistoryEvent::decode(first.clone()).map_err(|_| ImportFileError::NoStart)?;
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = &mut event.attributes
    else {
        return Err(ImportFileError::NoStart);
    };

    if started.workflow_id.is_empty() {
        let id = given_id.ok_or(ImportFileError::NoWorkflowId)?;
        id.clone_into(&mut started.workflow_id);
    }

    // Go's zero time, in the year 1, stood for no deadline.
    started
        .workflow_execution_expiration_time
        .take_if(|time| time.seconds < 0);

    let is_within_cluster = |callback: &Callback| match &callback.variant {
        Some(Variant::Nexus(nexus)) => nexus.url == SYSTEM_CALLBACK,
        _ => false,
    };
    if started.completion_callbacks.iter().any(is_within_cluster) {
        tell(
            "warning: a Nexus operation waits for this workflow; it hears of its end only if this cluster started that operation",
        );
    }

    // A given id that differs from the history's is refused with the rest of the checks.
    let workflow_id = given_id.unwrap_or(&started.workflow_id).to_owned();
    *first = event.encode_to_vec().into();
    Ok(workflow_id)
}

/// Chooses the namespace: that of the flag, or else of the environment or a profile, or else of the file.
///
/// Scripts that set `TEMPORAL_NAMESPACE` to import into another namespace get a warning, since the variable may also be
/// left over in a shell.
fn choose_namespace(
    flags: &ImportFlags,
    file_namespace: Option<String>,
) -> Result<Option<String>, ClientError> {
    let (None, Some(file_namespace)) = (&flags.namespace, file_namespace) else {
        return Ok(flags.namespace.clone());
    };

    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let configured = Profile::load(&flags.client.connect, &environment.collect())?.namespace;
    if configured.is_empty() || configured == file_namespace {
        return Ok(Some(file_namespace));
    }

    tell(format_args!(
        "warning: the history is from namespace {}, and TEMPORAL_NAMESPACE or the profile has it imported into {}; \
         --namespace chooses without this warning",
        printable(&file_namespace),
        printable(&configured)
    ));
    Ok(Some(configured))
}
