//! `workflow keep`: keeps one run beyond its retention, releases it, or shows when it is deleted.

use clap::Args;
use mainstay_api::admin::{GetRunRetentionRequest, KeepRunRequest, RunRetention};
use mainstay_api::time::time_ns;
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::client::{ClientError, ClientFlags, Target};
use crate::durations;
use crate::output::say;

/// Flags of `workflow keep`.
#[derive(Debug, Args)]
pub struct KeepFlags {
    /// The workflow id.
    #[arg(long, short = 'w', value_name = "ID")]
    pub workflow_id: String,
    /// The run. The default is the workflow's latest.
    #[arg(long, short = 'r', value_name = "ID")]
    pub run_id: Option<String>,
    /// Its namespace. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    /// How long to keep it from now on, such as 90d. The default is 100 years.
    #[arg(long = "for", value_name = "DURATION", value_parser = durations::some_seconds)]
    pub period_s: Option<u64>,
    /// Stops keeping it. A run whose retention has ended is deleted at once.
    #[arg(long, conflicts_with = "period_s")]
    pub release: bool,
    /// Only shows when it is deleted.
    #[arg(long, conflicts_with_all = ["period_s", "release"])]
    pub show: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Does what the flags say.
pub fn run(flags: &KeepFlags) -> Result<(), ClientError> {
    let target = Target::new(&flags.client.connect, flags.namespace.as_deref())?;
    let line = TokioRuntime::new(1).block_on(async {
        if flags.show {
            show(&target, flags).await
        } else {
            keep(&target, flags).await
        }
    })?;

    say(line);
    Ok(())
}

/// Keeps or releases the run, and returns the line that says so.
async fn keep(target: &Target, flags: &KeepFlags) -> Result<String, ClientError> {
    let keep_for = flags.period_s.map(|seconds| prost_types::Duration {
        seconds: i64::try_from(seconds).unwrap_or(i64::MAX),
        nanos: 0,
    });
    let request = KeepRunRequest {
        namespace: target.namespace().to_owned(),
        workflow_id: flags.workflow_id.clone(),
        run_id: flags.run_id.clone().unwrap_or_default(),
        keep_for,
        release: flags.release,
    };
    let kept = target
        .admin()
        .await?
        .keep_run(request)
        .await
        .map_err(|refusal| target.call_error(&refusal))?
        .into_inner();

    let state = match &kept.kept_until_time {
        Some(until) => format!("is kept until {}", shown(until)),
        None => "is released".to_owned(),
    };
    Ok(line_about(flags, &kept.run_id, &state))
}

/// The line that says when the run is deleted.
async fn show(target: &Target, flags: &KeepFlags) -> Result<String, ClientError> {
    let request = GetRunRetentionRequest {
        namespace: target.namespace().to_owned(),
        workflow_id: flags.workflow_id.clone(),
        run_id: flags.run_id.clone().unwrap_or_default(),
    };
    let retention = target
        .admin()
        .await?
        .get_run_retention(request)
        .await
        .map_err(|refusal| target.call_error(&refusal))?
        .into_inner();

    Ok(line_about(flags, &retention.run_id, &state_of(&retention)))
}

fn state_of(retention: &RunRetention) -> String {
    let deletion = match (&retention.delete_time, &retention.give_up_time) {
        (Some(time), _) => format!("is deleted at {}", shown(time)),
        (None, Some(time)) => format!("waits for its notice, until {}", shown(time)),
        (None, None) => "is open".to_owned(),
    };

    match &retention.kept_until_time {
        Some(until) => format!("{deletion}; it is kept until {}", shown(until)),
        None => deletion,
    }
}

fn line_about(flags: &KeepFlags, run_id: &str, state: &str) -> String {
    format!("run {run_id} of workflow {:?} {state}", flags.workflow_id)
}

/// A time to the second, since a retention may be that short.
fn shown(time: &prost_types::Timestamp) -> String {
    rfc3339(Timestamp::from_nanos(time_ns(Some(time))))
}
