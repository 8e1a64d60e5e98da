//! `auth enforce`: whether callers must prove who they are.

use clap::Args;
use mainstay_api::admin::EnforceAccessRequest;
use serde_json::json;

use super::say;
use crate::Failure;
use crate::client::{Asked, Target};

/// Flags of `auth enforce`.
#[derive(Debug, Args)]
pub struct Enforce {
    /// Changes nothing, and says who would be refused.
    #[arg(long, conflicts_with = "off")]
    pub dry_run: bool,
    /// Callers need no credentials any more where only this machine reaches the server.
    #[arg(long)]
    pub off: bool,
    #[command(flatten)]
    pub asked: Asked,
}

pub async fn run(flags: &Enforce, json_wanted: bool) -> Result<(), Failure> {
    let target = Target::new(&flags.asked.connect, None)?;
    let request = EnforceAccessRequest { enforce: !flags.off, dry_run: flags.dry_run };
    let answer = target.admin().await?.enforce_access(request).await;
    let remarks = answer.map_err(|refusal| target.explain(&refusal))?.into_inner().remarks;
    if json_wanted {
        say(json!({ "enforced": !flags.off && !flags.dry_run, "remarks": remarks }).to_string());
        return Ok(());
    }
    remarks.iter().for_each(say);
    match (flags.dry_run, flags.off) {
        (true, _) if remarks.is_empty() => say("nobody who called lately would be refused"),
        (true, _) => {}
        (_, true) => say("callers need no credentials any more on ports that only their own machine reaches"),
        _ => say("from now on callers must prove who they are on every port"),
    }
    Ok(())
}
