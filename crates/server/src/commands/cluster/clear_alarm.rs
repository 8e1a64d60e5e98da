//! `cluster clear-alarm ID`: tells the cluster that an operator has dealt with an alarm.

use clap::Args;
use mainstay_api::admin::ClearAlarmRequest;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::client::{ClientError, ClientFlags, Target};
use crate::output::{printable, say};

/// Flags of `cluster clear-alarm`.
#[derive(Debug, Args)]
pub struct ClearAlarm {
    /// The alarm's id, as `cluster check` shows it.
    pub id: String,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Clears the alarm. A checkpoint that it names stays on the disk.
pub fn run(flags: &ClearAlarm) -> Result<(), ClientError> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(async {
        let target = Target::new(&flags.client.connect, None)?;
        let request = ClearAlarmRequest {
            id: flags.id.clone(),
        };

        let cleared = target.admin().await?.clear_alarm(request).await;
        cleared.map_err(|status| target.call_error(&status))?;
        say(format_args!("alarm {} is cleared", printable(&flags.id)));
        Ok(())
    })
}
