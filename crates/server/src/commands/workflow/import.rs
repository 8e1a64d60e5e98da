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

use super::last_task;
use crate::Failure;
use crate::client::profile::Profile;
use crate::client::{ClientFlags, Target};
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

pub fn run(flags: &ImportFlags) -> Result<(), Failure> {
    let of_file =
        |wrong: String| printable(&format!("{}: {wrong}", flags.file.display())).into_owned();
    let text = read(&flags.file).map_err(|error| of_file(error.to_string()))?;
    let mut file = Events::new()?.read_history(&text).map_err(of_file)?;
    warn_of_unknown(&file.unknown);
    let workflow_id = complete_start(&mut file, flags.workflow_id.as_deref()).map_err(of_file)?;
    let HistoryFile {
        mut events,
        namespace,
        ..
    } = file;
    // Without the flag there is no warning: the whole history of nearly every waiting workflow ends this way.
    let (redone, count) = (
        last_task::unconfirmed(&events).filter(|_| flags.redo_last_task),
        events.len(),
    );
    if let Some(completed) = redone {
        events.truncate(completed - 1);
    }
    // The server checks too, but a history that is too large would not reach it.
    mainstay_engine::check_past(&workflow_id, &events)
        .map_err(|refusal| of_file(refusal.to_string()))?;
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
    let mut runtime = TokioRuntime::new(1);
    let made = runtime.block_on(async {
        let answer = target.admin().await?.import_workflow(request).await;
        Ok::<_, Failure>(
            answer
                .map_err(|refusal| printable(&target.explain(&refusal)).into_owned())?
                .into_inner(),
        )
    })?;
    let (workflow_id, namespace) = (printable(&workflow_id), printable(&namespace));
    say(format_args!(
        "workflow {workflow_id} goes on in namespace {namespace}, as run {}",
        made.run_id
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

pub fn read(file: &Path) -> io::Result<Vec<u8>> {
    let (max, mut text) = (IMPORT_FILE_SIZE_MAX as u64, Vec::new());
    let too_large = || {
        io::Error::other(format!(
            "it has more than {max} bytes, which is the limit for a history as JSON"
        ))
    };
    if file == Path::new("-") {
        io::stdin().lock().take(max + 1).read_to_end(&mut text)?;
    } else if fs::metadata(file)?.len() > max {
        return Err(too_large());
    } else {
        // A pipe has no length.
        fs::File::open(file)?.take(max + 1).read_to_end(&mut text)?;
    }
    if text.len() as u64 > max {
        Err(too_large())
    } else {
        Ok(text)
    }
}

/// Handlers send results to the cluster that called them, with a token that only it accepts.
fn warn_of_operations(events: &[prost::bytes::Bytes]) {
    let mut started = BTreeSet::new();
    for event in events
        .iter()
        .filter_map(|event| HistoryEvent::decode(event.clone()).ok()?.attributes)
    {
        match event {
            Attributes::NexusOperationStartedEventAttributes(a) => {
                started.insert(a.scheduled_event_id)
            }
            Attributes::NexusOperationCompletedEventAttributes(a) => {
                started.remove(&a.scheduled_event_id)
            }
            Attributes::NexusOperationFailedEventAttributes(a) => {
                started.remove(&a.scheduled_event_id)
            }
            Attributes::NexusOperationCanceledEventAttributes(a) => {
                started.remove(&a.scheduled_event_id)
            }
            Attributes::NexusOperationTimedOutEventAttributes(a) => {
                started.remove(&a.scheduled_event_id)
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

/// Brings the first event of an older server's history up to date. Returns the workflow id.
fn complete_start(file: &mut HistoryFile, given_id: Option<&str>) -> Result<String, String> {
    const NO_START: &str = "this is no history that begins with a workflow's start";
    let first = file.events.first_mut().ok_or(NO_START)?;
    let mut event = HistoryEvent::decode(first.clone()).map_err(|_| NO_START)?;
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = &mut event.attributes
    else {
        return Err(NO_START.into());
    };
    if started.workflow_id.is_empty() {
        let id = given_id.ok_or("the history does not name its workflow: add --workflow-id")?;
        id.clone_into(&mut started.workflow_id);
    }
    // Go's zero time, in the year 1, stood for no deadline.
    started
        .workflow_execution_expiration_time
        .take_if(|time| time.seconds < 0);
    let is_within_cluster = |callback: &Callback| matches!(&callback.variant, Some(Variant::Nexus(to)) if to.url == SYSTEM_CALLBACK);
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

/// The flag, then the environment or a profile, then the file. Scripts that set `TEMPORAL_NAMESPACE` to import into
/// another namespace keep working, with a warning, since the variable may also be left over in a shell.
fn choose_namespace(
    flags: &ImportFlags,
    of_file: Option<String>,
) -> Result<Option<String>, Failure> {
    let (None, Some(of_file)) = (&flags.namespace, of_file) else {
        return Ok(flags.namespace.clone());
    };
    let environment = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let configured = Profile::load(&flags.client.connect, &environment.collect())?.namespace;
    if configured.is_empty() || configured == of_file {
        return Ok(Some(of_file));
    }
    tell(format_args!(
        "warning: the history is from namespace {}, and TEMPORAL_NAMESPACE or the profile has it imported into {}; \
         --namespace chooses without this warning",
        printable(&of_file),
        printable(&configured)
    ));
    Ok(Some(configured))
}
