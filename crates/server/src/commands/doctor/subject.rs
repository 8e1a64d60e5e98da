//! What is looked at: the settings of a server on this machine, where its data is, and its process if it runs.
//!
//! Whoever names nothing means the server that runs here. How it was started says where everything else is.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Command;

use super::DoctorFlags;
use crate::Failure;
use crate::client::{ConnectFlags, LOCAL, Target, profile, socket};
use crate::config::variables;
use crate::config::{self, Inspection};
use crate::data_dir;
use crate::processes::{self, Listener, Process, Variables};
use crate::serve::settings::Settings;

/// A server on this machine, as far as it is known.
#[derive(Default)]
pub struct Subject {
    pub process: Option<Process>,
    /// What its start command says, or why that cannot be read.
    pub start: Option<Result<Inspection, Failure>>,
    /// Where it keeps its data; none if that is not known, or gone when it stops.
    pub data: Option<PathBuf>,
}

impl Subject {
    /// Looks for it. `asked` is the address at which the server is spoken to.
    pub fn find(
        cli: &Command,
        flags: &DoctorFlags,
        asked: Option<&str>,
        listeners: &[Listener],
    ) -> Self {
        let variables = config::of_process();
        let said = |name: &str| {
            variables
                .get(name)
                .and_then(|value| value.clone().ok())
                .filter(|value| !value.is_empty())
        };
        let file = flags
            .config
            .config
            .clone()
            .or_else(|| said(variables::CONFIG).map(PathBuf::from));
        let data = flags
            .client
            .connect
            .data_dir
            .clone()
            .or_else(|| said(profile::DATA_DIR).map(PathBuf::from));
        let data = data.map(whole);
        let mut found = match file {
            Some(file) => {
                let mut words = vec![OsString::from("--config"), whole(file).into()];
                words.extend(
                    data.iter()
                        .flat_map(|data| [OsString::from("--data-dir"), data.into()]),
                );
                Self::started(cli, &words, &variables)
            }
            None => Self::default(),
        };
        found.data = data.or(found.data);
        found.process = match &found.data {
            Some(data) => data_dir::holder(data)
                .and_then(Process::of)
                .filter(processes::is_server),
            None if found.start.is_some() => None,
            None => listeners
                .iter()
                .find(|known| is_asked(known, asked))
                .and_then(|known| known.process.clone().filter(processes::is_server)),
        };
        if let Some(process) = found.process.clone().filter(|_| found.start.is_none()) {
            found.read(cli, &process);
        }
        found
    }

    /// From the flags of `server start`.
    fn started(cli: &Command, words: &[OsString], variables: &Variables) -> Self {
        let typed = ["mainstay", "server", "start"]
            .map(OsString::from)
            .into_iter()
            .chain(words.iter().cloned());
        Self::look(cli, &typed.collect::<Vec<_>>(), variables)
    }

    /// From the command line of a server that runs.
    fn read(&mut self, cli: &Command, process: &Process) {
        let arguments = process.arguments();
        if arguments.is_empty() {
            return;
        }
        // Its paths begin where it was started. If this user may not go there, whole paths are found all the same.
        let _ = process.directory().map(std::env::set_current_dir);
        let found = Self::look(cli, &arguments, &processes::variables(process));
        (self.start, self.data) = (found.start, self.data.take().or(found.data));
    }

    fn look(cli: &Command, typed: &[OsString], variables: &Variables) -> Self {
        let start = config::look(cli, typed, variables);
        let settings = start
            .as_ref()
            .ok()
            .and_then(|looked| looked.settings.as_ref().ok());
        let data = settings
            .and_then(|settings| settings.data.clone())
            .map(whole);
        Self {
            process: None,
            start: Some(start.map_err(|error| error.to_string())),
            data,
        }
    }

    /// What the server works with, if it can be told.
    pub fn settings(&self) -> Option<&Settings> {
        self.start.as_ref()?.as_ref().ok()?.settings.as_ref().ok()
    }

    /// The way to the server: that of the flags, or if they name none, the socket beside the data, where nobody needs a
    /// key.
    pub fn target(&self, flags: &ConnectFlags, target: Target) -> Result<Target, Failure> {
        let near = self
            .data
            .as_ref()
            .filter(|data| !is_named(flags, &target) && data.join(socket::NAME).exists());
        match near {
            Some(data) => Target::new(
                &ConnectFlags {
                    data_dir: Some(data.clone()),
                    ..ConnectFlags::default()
                },
                None,
            )
            .map_err(|error| error.to_string()),
            None => Ok(target),
        }
    }
}

/// Whether somebody said where the server is.
pub fn is_named(flags: &ConnectFlags, target: &Target) -> bool {
    let is_typed = flags
        .address
        .as_ref()
        .is_some_and(|address| address.typed().is_some());
    is_typed
        || target
            .address()
            .is_some_and(|address| address != (LOCAL.to_owned(), false))
}

/// Paths are used after this process has gone elsewhere.
pub fn whole(path: impl AsRef<Path>) -> PathBuf {
    std::path::absolute(path.as_ref()).unwrap_or_else(|_| path.as_ref().to_owned())
}

/// Whether somebody listens at the address that is asked, on this machine.
fn is_asked(listener: &Listener, asked: Option<&str>) -> bool {
    let Some((host, port)) = asked.and_then(|asked| asked.rsplit_once(':')) else {
        return false;
    };
    let host = host.trim_matches(['[', ']']);
    let is_here = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    is_here && port.parse() == Ok(listener.address.port())
}
