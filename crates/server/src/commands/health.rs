//! `mainstay health`: whether a server serves, as an exit code, for whatever keeps it running.

use clap::Args;
use mainstay_api::pb::grpc::health::v1::HealthCheckRequest;
use mainstay_api::pb::grpc::health::v1::health_check_response::ServingStatus;
use mainstay_api::pb::grpc::health::v1::health_client::HealthClient;
use mainstay_frontend::ALL_SHARDS_SERVICE;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use tonic::Code;

use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::output::say;

/// For the connection and for the answer. Whoever asks does so again soon.
const WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

/// Flags of `mainstay health`.
#[derive(Debug, Args)]
pub struct HealthFlags {
    /// Also fails if any shard is unavailable. That is so at every node alike, so it is not for a load balancer.
    #[arg(long)]
    pub all_shards: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Fails if the server does not serve.
pub fn run(flags: &HealthFlags) -> Result<(), Failure> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(check(flags))
}

async fn check(flags: &HealthFlags) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, None)?;
    let mut client = HealthClient::new(target.connect(Some(WITHIN)).await?);

    let mut request = HealthCheckRequest::default();
    if flags.all_shards {
        request.service = ALL_SHARDS_SERVICE.into();
    }
    let answer = match client.check(request).await {
        // Releases up to 0.2.0 do not know that name, and their only check is that of all shards.
        Err(refusal) if flags.all_shards && refusal.code() == Code::NotFound => {
            client.check(HealthCheckRequest::default()).await
        }
        answer => answer,
    };
    let answer = answer.map_err(|refusal| target.explain(&refusal))?;

    if answer.into_inner().status() != ServingStatus::Serving {
        let problem = if flags.all_shards {
            "does not serve all shards"
        } else {
            "is not ready"
        };
        return Err(format!(
            "{target} runs, but {problem}; `mainstay cluster check` says what is wrong"
        ));
    }
    say(format_args!("{target} serves"));
    Ok(())
}
