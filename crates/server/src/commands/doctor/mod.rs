//! `mainstay doctor`: looks at this machine and at the server, if one answers, and says what to do.
//!
//! Each check is a file here. It adds facts and remarks to the [`Findings`], and knows nothing of the other checks.

mod backups;
mod bundle;
mod certificates;
mod data_directory;
mod disk;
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

use crate::client::{ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::wants_json;
use crate::output::{print, tell};
use crate::processes;
use crate::serve::flags::ConfigFlags;
use crate::{FAILED, Failure};
use bundle::Evidence;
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

/// Prints what was found. Fails if there is something to do.
pub fn run(cli: &Command, global: &Global, flags: &DoctorFlags) -> ExitCode {
    let mut runtime = TokioRuntime::new(1);
    match runtime.block_on(look(cli, global, flags)) {
        Ok(found) if found.remarks.is_empty() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(FAILED),
        Err(sentence) => {
            tell(format_args!("mainstay: {sentence}"));
            ExitCode::from(FAILED)
        }
    }
}

async fn look(cli: &Command, global: &Global, flags: &DoctorFlags) -> Result<Findings, Failure> {
    let is_json = wants_json(global)?;
    let [path, log] = [&flags.bundle, &flags.log].map(|path| path.as_ref().map(subject::whole));
    let mut found = Findings::default();
    let listeners = processes::listeners();
    // Before anything else: its files are named from here.
    let typed = Target::new(&flags.client.connect, None)?;
    let asked = typed.address().map(|(address, _)| address);
    let subject = Subject::find(cli, flags, asked.as_deref(), &listeners);
    let is_named = subject::is_named(&flags.client.connect, &typed);
    let target = subject.target(&flags.client.connect, typed)?;

    let status = server::check(&target, is_named, &mut found).await;
    settings::check(&subject, &mut found);
    match subject.settings() {
        Some(settings) => ports::check(
            &ports::of(settings),
            &listeners,
            status.is_some(),
            &mut found,
        ),
        None if status.is_none() => ports::check(&ports::usual(), &listeners, false, &mut found),
        None => {}
    }
    open_files::check(subject.process.as_ref(), &mut found);
    if let Some(data) = &subject.data {
        data_directory::check(data, &mut found);
        disk::check(data, &mut found);
    }
    subject
        .settings()
        .iter()
        .for_each(|settings| certificates::check(&settings.tls, &mut found));
    if let Some(settings) = subject.settings() {
        tokens::check(
            &settings.callers,
            status.is_some().then_some(&target),
            &mut found,
        )
        .await;
    }

    print(if is_json {
        found.json() + "\n"
    } else {
        found.text()
    });
    if let Some(path) = &path {
        let known = Evidence {
            found: &found,
            subject: &subject,
            target: &target,
            status: status.as_ref(),
            listeners: &listeners,
            log: log.as_deref(),
        };
        let files = bundle::write(path, &known).await?;
        tell(format_args!(
            "wrote {}; look into it before you pass it on: {}",
            path.display(),
            files.join(", ")
        ));
    }
    Ok(found)
}

/// What `doctor -o json` prints for a fact and a remark.
#[cfg(test)]
pub fn json_example() -> String {
    let mut found = Findings::default();
    found.fact("disk", "");
    found.remark("disk", "");
    found.json()
}
