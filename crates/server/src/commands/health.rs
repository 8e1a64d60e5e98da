//! `mainstay health`: says by its exit code whether a server serves, for service managers and container probes.

use clap::Args;
use mainstay_api::pb::grpc::health::v1::HealthCheckRequest;
use mainstay_api::pb::grpc::health::v1::health_check_response::ServingStatus;
use mainstay_api::pb::grpc::health::v1::health_client::HealthClient;
use mainstay_frontend::ALL_SHARDS_SERVICE;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use tonic::Code;

use crate::client::{ClientError, ClientFlags, Target};
use crate::output::say;

/// For the connection and for the answer. It is short, since a probe is soon repeated.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Flags of `mainstay health`.
#[derive(Debug, Args)]
pub struct HealthFlags {
    /// Also fails if any shard is unavailable. That is so at every node alike, so it is not for a load balancer.
    #[arg(long)]
    pub all_shards: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Why a server is not known to be healthy.
#[derive(Debug, thiserror::Error)]
pub enum HealthError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{server} runs, but is not ready; `mainstay cluster check` says what is wrong")]
    NotReady { server: String },
    #[error(
        "{server} runs, but does not serve all shards; `mainstay cluster check` says what is wrong"
    )]
    ShardsUnavailable { server: String },
}

/// Fails if the server does not serve.
pub fn run(flags: &HealthFlags) -> Result<(), HealthError> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(check(flags))
}

/// Calls the server's gRPC health check, and fails unless it serves. With `--all-shards` every shard must be available.
async fn check(flags: &HealthFlags) -> Result<(), HealthError> {
    let target = Target::new(&flags.client.connect, None)?;
    let mut client = HealthClient::new(target.connect(Some(TIMEOUT)).await?);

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
    let answer = answer.map_err(|refusal| target.call_error(&refusal))?;

    if answer.into_inner().status() != ServingStatus::Serving {
        let server = target.to_string();
        return Err(if flags.all_shards {
            HealthError::ShardsUnavailable { server }
        } else {
            HealthError::NotReady { server }
        });
    }

    say(format_args!("{target} serves"));
    Ok(())
}
