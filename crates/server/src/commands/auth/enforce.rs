//! `auth enforce`: whether the cluster requires authentication.

use clap::Args;
use mainstay_api::admin::EnforceAccessRequest;
use serde_json::json;

use super::say;
use crate::Failure;
use crate::client::{ClientFlags, Target};

/// Flags of `auth enforce`.
#[derive(Debug, Args)]
pub struct Enforce {
    /// Lists the recent callers that would be denied, and changes nothing.
    #[arg(long, conflicts_with = "off")]
    pub dry_run: bool,
    /// Stops requiring authentication on ports that only the server's own machine can reach.
    #[arg(long)]
    pub off: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

pub async fn run(flags: &Enforce, json_wanted: bool) -> Result<(), Failure> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = EnforceAccessRequest {
        enforce: !flags.off,
        dry_run: flags.dry_run,
    };
    let answer = target.admin().await?.enforce_access(request).await;
    let remarks = answer
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner()
        .remarks;
    if json_wanted {
        say(json!({ "enforced": !flags.off && !flags.dry_run, "remarks": remarks }).to_string());
        return Ok(());
    }
    remarks.iter().for_each(say);
    match (flags.dry_run, flags.off) {
        (true, _) if remarks.is_empty() => say("no recent caller would be denied"),
        (true, _) => {}
        (_, true) => say("authentication is no longer required on loopback ports"),
        _ => say("authentication is now required on every port"),
    }
    Ok(())
}
