//! `workflow repair FILE`: has a running server make up for the lost messages that `data check` has
//! found.
//!
//! Each repair is an entry in the log of one shard, so all replicas carry it out.

use std::path::PathBuf;

use clap::Args;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use tonic::Code;

use super::error::RepairError;
use crate::client::{ClientFlags, Target};
use crate::commands::confirmation::confirm;
use crate::commands::data::repair_file::{self, Risk};
use crate::output::{printable, say};

/// Flags of `workflow repair`.
#[derive(Debug, Args)]
pub struct RepairFlags {
    /// The file that `mainstay data check --lost-messages` has written.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Also delivers lost signals and cancel requests. They arrive after those that were sent later.
    #[arg(long)]
    pub resend_signals: bool,
    /// Also tells parents that their children which no longer exist were terminated. A parent may then
    /// start the same work again.
    #[arg(long)]
    pub end_missing_children: bool,
    /// Shows what would be repaired, and changes nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Skips the confirmation.
    #[arg(long, short = 'y')]
    pub yes: bool,
    #[command(flatten)]
    pub client: ClientFlags,
}

impl RepairFlags {
    /// Whether the operator has consented to repairs with this risk.
    fn accepts(&self, risk: Risk) -> bool {
        match risk {
            Risk::None => true,
            Risk::LateRequest => self.resend_signals,
            Risk::UnknownResult => self.end_missing_children,
        }
    }
}

/// Shows the repairs of a file, has them confirmed, and sends them to the server.
pub fn run(flags: &RepairFlags) -> Result<(), RepairError> {
    let target = Target::new(&flags.client.connect, None)?;

    if show_plan(flags)? == 0 {
        say("there is nothing to repair");
        return Ok(());
    }
    if flags.dry_run {
        say("nothing was changed (--dry-run)");
        return Ok(());
    }
    if !flags.yes {
        confirm()?;
    }

    TokioRuntime::new(1).block_on(repair(flags, &target))
}

/// Prints what will become of each line, and returns the number of repairs. So a malformed line is
/// noticed before anything is changed.
fn show_plan(flags: &RepairFlags) -> Result<usize, RepairError> {
    let mut planned = 0;

    for finding in repair_file::read(&flags.file)? {
        let finding = finding?;
        let verdict = match &finding.repair {
            None => "too late to repair".to_owned(),
            Some(repair) if flags.accepts(repair.risk) => {
                planned += 1;
                "to repair".to_owned()
            }
            Some(repair) => format!("skipped without {}", repair.risk.flag().unwrap_or_default()),
        };
        say(format_args!(
            "{verdict}: {}",
            printable(&finding.describe())
        ));
    }
    Ok(planned)
}

/// Sends the repairs that `data check` has written to the file, one by one. It skips findings that have no repair, and
/// repairs with a risk (a late signal, or a child taken for terminated) that the flags have not accepted. A workflow
/// that is not found does not stop the others, but fails the command at the end.
async fn repair(flags: &RepairFlags, target: &Target) -> Result<(), RepairError> {
    let mut admin = target.admin().await?;
    let mut repaired = 0;
    let mut not_found = 0;

    for finding in repair_file::read(&flags.file)? {
        let finding = finding?;
        let Some(repair) = finding
            .repair
            .as_ref()
            .filter(|repair| flags.accepts(repair.risk))
        else {
            continue;
        };

        match admin
            .repair_workflow(repair.request(&finding.namespace))
            .await
        {
            Ok(_) => repaired += 1,
            // Retention may have erased a run since the check, which does not concern the others.
            Err(refusal) if refusal.code() == Code::NotFound => {
                not_found += 1;
                let text = format!("{}: {}", finding.describe(), target.explain(&refusal));
                say(format_args!("not repaired: {}", printable(&text)));
            }
            Err(refusal) => {
                let source = target.call_error(&refusal);
                return Err(RepairError::Interrupted { repaired, source });
            }
        }
    }

    say(format_args!("{repaired} repaired"));
    if not_found > 0 {
        return Err(RepairError::NotFound { count: not_found });
    }
    Ok(())
}
