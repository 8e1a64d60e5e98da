//! `workflow fork ID --at EVENT`.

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

use crate::client::{ClientFlags, Target};
use crate::output::{printable, say, tell};
use crate::{Failure, child};

const ANSWER_WITHIN: Duration = Duration::from_secs(60);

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

pub fn run(flags: &ForkFlags) -> Result<(), Failure> {
    let from = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    let (to, of_profile) = match (&flags.to, &flags.to_profile) {
        (Some(address), _) => (Target::plain(address)?, None),
        (None, Some(name)) => Target::of_profile(&flags.client.connect, name)?,
        (None, None) => (from.clone(), None),
    };
    let namespace = flags
        .to_namespace
        .clone()
        .or(of_profile)
        .unwrap_or_else(|| from.namespace().into());
    let forked = TokioRuntime::new(1).block_on(async {
        let source = Place {
            server: Channel::new(from.connect(Some(ANSWER_WITHIN)).await?),
            namespace: from.namespace().into(),
        };
        let target = Place {
            server: Channel::new(to.connect(Some(ANSWER_WITHIN)).await?),
            namespace: namespace.clone(),
        };
        let request = request(flags, is_one_place(&source, &target).await)?;
        fork::fork(&source, &target, &request)
            .await
            .map_err(|error| printable(&explained(&error, &from, &to)).into_owned())
    })?;
    if flags
        .new_id
        .as_ref()
        .is_some_and(|id| *id != flags.workflow_id)
    {
        tell(
            "warning: under another id the fork does not replay if its code made ids of its own, or if payloads are encrypted for that",
        );
    }
    forked
        .iter()
        .for_each(|one| report(flags, one, &to, &namespace));
    Ok(())
}

/// One server may have several addresses. If it does not say which it is, to be careful, it is taken for the other.
async fn is_one_place(source: &Place, target: &Place) -> bool {
    let id = async |place: &Place| {
        place
            .server
            .workflows()
            .get_cluster_info(GetClusterInfoRequest {})
            .await
            .map(|it| it.into_inner().cluster_id)
    };
    source.namespace == target.namespace
        && !matches!((id(source).await, id(target).await), (Ok(one), Ok(other)) if one != other)
}

fn request(flags: &ForkFlags, is_one_place: bool) -> Result<Request, Failure> {
    let workflow_id = flags
        .new_id
        .clone()
        .unwrap_or_else(|| flags.workflow_id.clone());
    if is_one_place && (!flags.repeat_effects || workflow_id == flags.workflow_id) {
        return Err("in the workflow's own namespace its workers would run the fork's activities once more. Choose another place \
                    with --to or --to-namespace, or add --as NEW_ID --repeat-effects"
            .into());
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
        forks_children: !is_one_place,
        identity: format!("mainstay workflow fork, process {}", std::process::id()),
    })
}

fn explained(error: &Error, from: &Target, to: &Target) -> String {
    match error {
        Error::Source(status) => from.explain(status),
        Error::Target {
            workflow_id,
            status,
            forked,
        } => {
            let left = if forked.is_empty() {
                String::new()
            } else {
                format!("; these children were forked: {}", forked.join(", "))
            };
            format!(
                "{to} does not take workflow {workflow_id}: {}{left}",
                to.explain(status)
            )
        }
    }
}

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
    if let Some(reason) = forked
        .reason
        .filter(|_| flags.new_id.as_ref().unwrap_or(&flags.workflow_id) == workflow_id)
    {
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
        let place = match (&flags.to_profile, to.address()) {
            (Some(name), _) => vec!["--profile".to_owned(), name.clone()],
            (None, address) => address
                .into_iter()
                .flat_map(|(address, _)| ["--address".to_owned(), address])
                .collect(),
        };
        let words = [
            "temporal",
            "workflow",
            "unpause",
            "-w",
            workflow_id,
            "-n",
            namespace,
        ]
        .map(OsString::from);
        let words: Vec<OsString> = words
            .into_iter()
            .chain(place.into_iter().map(OsString::from))
            .collect();
        say(printable(&format!(
            "  to let it run: {}",
            child::quoted(&words)
        )));
    }
}
