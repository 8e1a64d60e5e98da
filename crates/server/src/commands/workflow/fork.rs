//! `workflow fork ID --at EVENT`: copies a workflow, as it was at an earlier event, into another namespace or server.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::GetClusterInfoRequest;
use mainstay_histories::Channel;
use mainstay_histories::fork::{self, Error, ForkOutcome, Place, Request};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::error::ForkError;
use crate::child;
use crate::client::{ClientFlags, Target};
use crate::output::{printable, say, tell};

const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Flags of `workflow fork`.
#[derive(Debug, Args)]
pub struct ForkFlags {
    /// The workflow to fork.
    #[arg(value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub workflow_id: String,
    /// The last event that the fork keeps. If it cannot go on from there, an earlier one is taken.
    #[arg(long, value_name = "EVENT", value_parser = clap::value_parser!(u32).range(1..))]
    pub at: u32,
    /// Its run. Default: the current one.
    #[arg(long, short = 'r', value_name = "ID")]
    pub run_id: Option<String>,
    /// Its namespace. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// The Mainstay server that gets the fork. It gets none of the source's credentials. Default: the source.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub to: Option<String>,
    /// The same as a profile of the configuration file, for a server that needs TLS or credentials.
    #[arg(long, value_name = "NAME", conflicts_with = "to")]
    pub to_profile: Option<String>,
    /// The namespace that gets the fork. Default: that of the profile, or else the source's.
    #[arg(long, value_name = "NAMESPACE")]
    pub to_namespace: Option<String>,
    /// Another workflow id for the fork.
    #[arg(long = "as", value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub new_id: Option<String>,
    /// Allows a fork in the source's own namespace, whose workers then run its activities once more.
    #[arg(long, requires = "new_id")]
    pub repeat_effects: bool,
    /// Lets the fork run at once.
    #[arg(long)]
    pub run: bool,
    /// Delivers the signals behind the event to the fork.
    #[arg(long)]
    pub reapply: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Forks a workflow: copies it as it was at an earlier event. If the fork is in another namespace, its children are
/// forked too. Prints where each goes on.
pub fn run(flags: &ForkFlags) -> Result<(), ForkError> {
    let from = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    let (to, profile_namespace) = match (&flags.to, &flags.to_profile) {
        (Some(address), _) => (Target::plain(address)?, None),
        (None, Some(name)) => Target::of_profile(&flags.client.connect, name)?,
        (None, None) => (from.clone(), None),
    };
    let namespace = flags
        .to_namespace
        .clone()
        .or(profile_namespace)
        .unwrap_or_else(|| from.namespace().into());

    let forked = TokioRuntime::new(1).block_on(async {
        let source = Place {
            server: Channel::new(from.connect(Some(CALL_TIMEOUT)).await?),
            namespace: from.namespace().into(),
        };
        let target = Place {
            server: Channel::new(to.connect(Some(CALL_TIMEOUT)).await?),
            namespace: namespace.clone(),
        };

        let request = request(flags, is_same_namespace(&source, &target).await)?;
        fork::fork(&source, &target, &request)
            .await
            .map_err(|error| explain(error, &from, &to))
    })?;

    let has_other_id = flags
        .new_id
        .as_ref()
        .is_some_and(|id| *id != flags.workflow_id);
    if has_other_id {
        tell(
            "warning: under another id the fork does not replay if its code made ids of its own, or if payloads are encrypted for that",
        );
    }
    for outcome in &forked {
        report(flags, outcome, &to, &namespace);
    }
    Ok(())
}

/// Whether both places are one namespace of one cluster. A cluster may have several addresses, so their ids are
/// compared. If an id cannot be read, the careful answer is yes.
async fn is_same_namespace(source: &Place, target: &Place) -> bool {
    if source.namespace != target.namespace {
        return false;
    }

    let cluster_id = async |place: &Place| {
        let info = place
            .server
            .workflows()
            .get_cluster_info(GetClusterInfoRequest {})
            .await;
        info.map(|info| info.into_inner().cluster_id)
    };
    match (cluster_id(source).await, cluster_id(target).await) {
        (Ok(source_id), Ok(target_id)) => source_id == target_id,
        _ => true,
    }
}

/// Turns the flags into a request. A fork in its source's namespace runs on the same workers and repeats the source's
/// side effects, so it needs a new id and `--repeat-effects`.
fn request(flags: &ForkFlags, is_same_namespace: bool) -> Result<Request, ForkError> {
    let workflow_id = flags
        .new_id
        .clone()
        .unwrap_or_else(|| flags.workflow_id.clone());

    if is_same_namespace && (!flags.repeat_effects || workflow_id == flags.workflow_id) {
        return Err(ForkError::WouldRepeatEffects);
    }

    Ok(Request {
        execution: WorkflowExecution {
            workflow_id: flags.workflow_id.clone(),
            run_id: flags.run_id.clone().unwrap_or_default(),
        },
        event: flags.at as usize,
        workflow_id,
        is_paused: !flags.run,
        reapplies_signals: flags.reapply,
        forks_children: !is_same_namespace,
        identity: format!("mainstay workflow fork, process {}", std::process::id()),
    })
}

/// Explains a failed fork with what is known of the connection on which a call has failed.
fn explain(error: Error, from: &Target, to: &Target) -> ForkError {
    match error {
        Error::Source(status) => ForkError::SourceRefused(from.call_error(&status)),
        Error::Target {
            workflow_id,
            status,
            forked,
        } => ForkError::TargetRefused {
            target: to.to_string(),
            workflow_id,
            forked_children: forked,
            source: Box::new(to.call_error(&status)),
        },
    }
}

/// Prints where one forked workflow goes on, and what the operator should know before it runs.
fn report(flags: &ForkFlags, forked: &ForkOutcome, to: &Target, namespace: &str) {
    let ForkOutcome {
        execution: WorkflowExecution {
            workflow_id,
            run_id,
        },
        event,
        ..
    } = forked;

    let state = if flags.run { "" } else { ", paused" };
    say(printable(&format!(
        "{workflow_id} goes on at {to} in namespace {namespace} from event {event}, as run {run_id}{state}"
    )));

    // `--at` applies only to the workflow that the operator has named, not to its children. There is a `reason` only if
    // the history was cut at another event than the requested one.
    let is_named_workflow = flags.new_id.as_ref().unwrap_or(&flags.workflow_id) == workflow_id;
    if is_named_workflow && let Some(reason) = forked.reason {
        say(format_args!("  not from event {}: {reason}", flags.at));
    }

    if !forked.activities.is_empty() {
        say(printable(&format!(
            "  activities that run again: {}",
            forked.activities.join(", ")
        )));
    }
    if !forked.terminated_children.is_empty() {
        say(printable(&format!(
            "  children that it sees as terminated: {}",
            forked.terminated_children.join(", ")
        )));
    }

    if !flags.run {
        let command = unpause_command(flags, to, namespace, workflow_id);
        say(printable(&format!("  to let it run: {command}")));
    }
}

/// Returns the command line that unpauses a fork, quoted for a shell.
fn unpause_command(flags: &ForkFlags, to: &Target, namespace: &str, workflow_id: &str) -> String {
    let words = [
        "temporal",
        "workflow",
        "unpause",
        "-w",
        workflow_id,
        "-n",
        namespace,
    ];
    let mut words = Vec::from(words.map(OsString::from));

    if let Some(profile) = &flags.to_profile {
        words.extend(["--profile".into(), profile.into()]);
    } else if let Some((address, _)) = to.address() {
        words.extend(["--address".into(), address.into()]);
    }

    child::quoted(&words)
}
