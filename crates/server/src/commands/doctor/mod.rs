//! `mainstay doctor`: looks at this machine and at the server, if one answers, and says what to do.
//!
//! Each check is a module here. It adds facts and remarks to the [`Findings`], and knows nothing of the other checks.

mod backups;
mod bundle;
mod certificates;
mod data_directory;
mod disk;
mod error;
mod findings;
mod levels;
mod open_files;
mod ports;
mod quorum;
mod secrets;
mod server;
mod settings;
mod subject;
mod tokens;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Command};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use crate::FAILED;
use crate::client::{ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::{print, tell, wants_json};
use crate::processes::{self, Listener};
use crate::serve::flags::ConfigFlags;
use bundle::Evidence;
use error::DoctorError;
use findings::Findings;
use subject::Subject;

/// Flags of `doctor`.
#[derive(Debug, Args)]
pub struct DoctorFlags {
    #[command(flatten)]
    pub config: ConfigFlags,
    /// Writes a support bundle, such as report.tar.gz: this report, versions, settings, status, metrics and the end of
    /// the log. It contains no payloads and no secrets.
    #[arg(long, value_name = "FILE")]
    pub bundle: Option<PathBuf>,
    /// The server's log file, for the bundle. Default: the log of the server on this machine, if it can be found.
    #[arg(long, value_name = "FILE", requires = "bundle")]
    pub log: Option<PathBuf>,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Runs all checks and prints the findings. The exit code is 1 if there is a remark.
pub fn run(cli: &Command, global: &Global, flags: &DoctorFlags) -> ExitCode {
    let mut runtime = TokioRuntime::new(1);
    match runtime.block_on(diagnose(cli, global, flags)) {
        Ok(findings) if findings.remarks.is_empty() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(FAILED),
        Err(error) => {
            tell(format_args!("mainstay: {error}"));
            ExitCode::from(FAILED)
        }
    }
}

/// Runs all checks, prints the findings, and writes the support bundle if one is requested. The caller derives the exit
/// code from the returned findings.
async fn diagnose(
    cli: &Command,
    global: &Global,
    flags: &DoctorFlags,
) -> Result<Findings, DoctorError> {
    let is_json = wants_json(global)?;

    // The subject is the server that the checks are about. Finding it may change the working directory to the server's,
    // so everything that takes a relative path from the operator comes first.
    let bundle_path = flags.bundle.as_ref().map(subject::absolute);
    let log_path = flags.log.as_ref().map(subject::absolute);
    let listeners = processes::listeners();
    let flag_target = Target::new(&flags.client.connect, None)?;

    let address = flag_target.address().map(|(address, _)| address);
    let subject = Subject::find(cli, flags, address.as_deref(), &listeners);
    let is_named = subject::is_named(&flags.client.connect, &flag_target);
    let target = subject.target(&flags.client.connect, flag_target)?;

    let mut findings = Findings::default();
    let status = server::check(&target, is_named, &mut findings).await;
    let answering_server = status.as_ref().map(|_| &target);
    check_machine(&subject, &listeners, answering_server, &mut findings).await;

    print(if is_json {
        findings.json() + "\n"
    } else {
        findings.text()
    });

    if let Some(path) = &bundle_path {
        let evidence = Evidence {
            findings: &findings,
            subject: &subject,
            target: &target,
            status: status.as_ref(),
            listeners: &listeners,
            log: log_path.as_deref(),
        };
        let files = bundle::write(path, &evidence).await?;
        tell(format_args!(
            "wrote {}; look into it before you pass it on: {}",
            path.display(),
            files.join(", ")
        ));
    }

    Ok(findings)
}

/// Runs the checks of this machine. `server` is the running server, if one has answered.
async fn check_machine(
    subject: &Subject,
    listeners: &[Listener],
    server: Option<&Target>,
    findings: &mut Findings,
) {
    settings::check(subject, findings);

    match subject.settings() {
        Some(settings) => ports::check(&ports::of(settings), listeners, server.is_some(), findings),
        // The operator may be about to start a first server.
        None if server.is_none() => ports::check(&ports::usual(), listeners, false, findings),
        None => {}
    }
    open_files::check(subject.process.as_ref(), findings);

    if let Some(data) = &subject.data {
        data_directory::check(data, findings);
        disk::check(data, findings);
    }

    if let Some(settings) = subject.settings() {
        certificates::check(&settings.tls, findings);
        tokens::check(&settings.callers, server, findings).await;
    }
}

/// What `doctor -o json` prints for a fact and a remark.
#[cfg(test)]
pub fn json_example() -> String {
    let mut findings = Findings::default();
    findings.fact("disk", "");
    findings.remark("disk", "");
    findings.json()
}
