//! `workflow import FILE`: continues a lost workflow from its history in a backup, as a new run.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_base::limits::IMPORT_FILE_SIZE_MAX;
use mainstay_http::Events;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use prost::Message;

use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::output::say;

/// Flags of `workflow import`.
#[derive(Debug, Args)]
pub struct ImportFlags {
    /// The file with the history; - reads it from the standard input.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The namespace to import into. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// Terminates the workflow's open run, if it has one. Without this flag the import is then rejected.
    #[arg(long)]
    pub terminate_running: bool,
    /// Imports the workflow even if children that it waits for are lost; it sees them as ended. Without this flag,
    /// import the children first.
    #[arg(long)]
    pub accept_lost_children: bool,
    /// The reason that the new history records.
    #[arg(long, value_name = "TEXT", default_value = "goes on from a backup")]
    pub reason: String,
    #[command(flatten)]
    pub client: ClientFlags,
}

pub fn run(flags: &ImportFlags) -> Result<(), Failure> {
    let of_file = |wrong: String| format!("{}: {wrong}", flags.file.display());
    let text = read(&flags.file).map_err(|error| of_file(error.to_string()))?;
    let events = Events::new()?.read_history(&text).map_err(of_file)?;
    let workflow_id = events.first().and_then(|first| HistoryEvent::decode(first.clone()).ok()).and_then(workflow_of);
    let workflow_id =
        workflow_id.ok_or_else(|| of_file("this is no history that begins with a workflow's start".into()))?;
    // The server checks too, but a history that is too large would not reach it.
    mainstay_engine::check_past(&workflow_id, &events).map_err(|refusal| of_file(refusal.to_string()))?;
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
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
    };
    let mut runtime = TokioRuntime::new(1);
    let made = runtime.block_on(async {
        let answer = target.admin().await?.import_workflow(request).await;
        Ok::<_, Failure>(answer.map_err(|refusal| target.explain(&refusal))?.into_inner())
    })?;
    say(format_args!("workflow {workflow_id} goes on in namespace {namespace}, as run {}", made.run_id));
    Ok(())
}

fn read(file: &Path) -> io::Result<Vec<u8>> {
    let (max, mut text) = (IMPORT_FILE_SIZE_MAX as u64, Vec::new());
    let too_large =
        || io::Error::other(format!("it has more than {max} bytes, which is the limit for a history as JSON"));
    if file == Path::new("-") {
        io::stdin().lock().take(max + 1).read_to_end(&mut text)?;
    } else if fs::metadata(file)?.len() > max {
        return Err(too_large());
    } else {
        // A pipe has no length.
        fs::File::open(file)?.take(max + 1).read_to_end(&mut text)?;
    }
    if text.len() as u64 > max { Err(too_large()) } else { Ok(text) }
}

/// The workflow that a Started event begins.
fn workflow_of(event: HistoryEvent) -> Option<String> {
    match event.attributes? {
        Attributes::WorkflowExecutionStartedEventAttributes(a) => Some(a.workflow_id).filter(|id| !id.is_empty()),
        _ => None,
    }
}
