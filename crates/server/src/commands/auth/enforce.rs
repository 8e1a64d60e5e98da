//! `auth enforce`: turns the requirement of authentication on or off for the whole cluster.

use clap::Args;
use mainstay_api::admin::EnforceAccessRequest;
use serde_json::json;

use super::{AuthCommandError, say};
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

/// Requires authentication on every port, or with `--off` ends that, and prints the server's remarks. A dry run changes
/// nothing, and shows which recent callers would be denied.
pub async fn run(flags: &Enforce, is_json: bool) -> Result<(), AuthCommandError> {
    let target = Target::new(&flags.client.connect, None)?;
    let request = EnforceAccessRequest {
        enforce: !flags.off,
        dry_run: flags.dry_run,
    };
    let response = target.admin().await?.enforce_access(request).await;
    let remarks = response
        .map_err(|status| target.call_error(&status))?
        .into_inner()
        .remarks;

    if is_json {
        say(json!({ "enforced": !flags.off && !flags.dry_run, "remarks": remarks }).to_string());
        return Ok(());
    }

    for remark in &remarks {
        say(remark);
    }
    match (flags.dry_run, flags.off) {
        (true, _) if remarks.is_empty() => say("no recent caller would be denied"),
        (true, _) => {}
        (_, true) => say("authentication is no longer required on loopback ports"),
        _ => say("authentication is now required on every port"),
    }
    Ok(())
}
