//! `mainstay health`: whether a server serves, as an exit code, for whatever keeps it running.

use mainstay_api::pb::grpc::health::v1::HealthCheckRequest;
use mainstay_api::pb::grpc::health::v1::health_check_response::ServingStatus;
use mainstay_api::pb::grpc::health::v1::health_client::HealthClient;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::output::say;

/// For the connection and for the answer. Whoever asks does so again soon.
const WITHIN: std::time::Duration = std::time::Duration::from_secs(5);

/// Fails if the server does not serve.
pub fn run(flags: &ClientFlags) -> Result<(), Failure> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(async {
        let target = Target::new(&flags.connect, None)?;
        let mut client = HealthClient::new(target.connect(Some(WITHIN)).await?);
        let answer = client.check(HealthCheckRequest::default()).await.map_err(|refusal| target.explain(&refusal))?;
        if answer.into_inner().status() != ServingStatus::Serving {
            return Err(format!(
                "{target} runs, but reaches no leader of its shards; `mainstay cluster check` says what is wrong"
            ));
        }
        say(format_args!("{target} serves"));
        Ok(())
    })
}
