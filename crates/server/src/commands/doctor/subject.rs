//! Finds the server that the checks are about: its settings, its data directory, and its process if it runs.
//!
//! If the operator names none, it is the server that runs on this machine. Its command line says where the rest is.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Command;

use super::DoctorFlags;
use crate::client::{ClientError, ConnectFlags, LOCAL, Target, profile, socket};
use crate::config::variables;
use crate::config::{self, ConfigError, Inspection};
use crate::data_dir;
use crate::processes::{self, Listener, Process, Variables};
use crate::serve::settings::Settings;

/// A server on this machine, as far as it is known.
#[derive(Default)]
pub struct Subject {
    pub process: Option<Process>,
    /// What its start command says, or why that cannot be read.
    pub start: Option<Result<Inspection, ConfigError>>,
    /// Its data directory. `None` if that is unknown or temporary.
    pub data: Option<PathBuf>,
}

impl Subject {
    /// Finds the server by its configuration file, its data directory, or the `address` that this command connects to.
    ///
    /// This may change the working directory to that of the server's process.
    pub fn find(
        cli: &Command,
        flags: &DoctorFlags,
        address: Option<&str>,
        listeners: &[Listener],
    ) -> Self {
        let variables = config::of_process();
        let variable = |name: &str| {
            variables
                .get(name)
                .and_then(|value| value.clone().ok())
                .filter(|value| !value.is_empty())
        };

        let file = flags
            .config
            .config
            .clone()
            .or_else(|| variable(variables::CONFIG).map(PathBuf::from));
        let data = flags
            .client
            .connect
            .data_dir
            .clone()
            .or_else(|| variable(profile::DATA_DIR).map(PathBuf::from));
        let data = data.map(absolute);

        let mut subject = match file {
            Some(file) => {
                let mut words = vec![OsString::from("--config"), absolute(file).into()];
                words.extend(
                    data.iter()
                        .flat_map(|data| [OsString::from("--data-dir"), data.into()]),
                );
                Self::of_start_flags(cli, &words, &variables)
            }
            None => Self::default(),
        };
        subject.data = data.or(subject.data);

        subject.process = match &subject.data {
            Some(data) => data_dir::holder(data)
                .and_then(Process::of)
                .filter(processes::is_server),
            // A process at the address need not be the one with this configuration file.
            None if subject.start.is_some() => None,
            None => listeners
                .iter()
                .find(|listener| listens_at(listener, address))
                .and_then(|listener| listener.process.clone().filter(processes::is_server)),
        };

        // Without a configuration file, the settings come from the command line of the running server.
        if subject.start.is_none()
            && let Some(process) = subject.process.clone()
        {
            subject.read_command_line(cli, &process);
        }

        subject
    }

    /// Returns the server that `server start` would run with these flags.
    fn of_start_flags(cli: &Command, words: &[OsString], variables: &Variables) -> Self {
        let typed = ["mainstay", "server", "start"]
            .map(OsString::from)
            .into_iter()
            .chain(words.iter().cloned());
        Self::of_command_line(cli, &typed.collect::<Vec<_>>(), variables)
    }

    /// Adds what the command line and the environment of a running server say.
    fn read_command_line(&mut self, cli: &Command, process: &Process) {
        let arguments = process.arguments();
        if arguments.is_empty() {
            return;
        }

        // Its relative paths begin in its working directory. If this user may not enter that, absolute paths still work.
        let _ = process.directory().map(std::env::set_current_dir);
        let running = Self::of_command_line(cli, &arguments, &processes::variables(process));

        self.start = running.start;
        self.data = self.data.take().or(running.data);
    }

    /// Returns the server that a whole command line describes, without its process.
    fn of_command_line(cli: &Command, typed: &[OsString], variables: &Variables) -> Self {
        let start = config::look(cli, typed, variables);
        let settings = start
            .as_ref()
            .ok()
            .and_then(|inspection| inspection.settings.as_ref().ok());
        let data = settings
            .and_then(|settings| settings.data.clone())
            .map(absolute);

        Self {
            process: None,
            start: Some(start),
            data,
        }
    }

    /// Returns the server's settings, if they are known and valid.
    pub fn settings(&self) -> Option<&Settings> {
        self.start.as_ref()?.as_ref().ok()?.settings.as_ref().ok()
    }

    /// Chooses how to reach the server. If the operator has not said where it is, the admin socket in its data
    /// directory is preferred to `target`, since it needs no credentials.
    pub fn target(&self, flags: &ConnectFlags, target: Target) -> Result<Target, ClientError> {
        if let Some(data) = &self.data
            && !is_named(flags, &target)
            && data.join(socket::NAME).exists()
        {
            let socket_flags = ConnectFlags {
                data_dir: Some(data.clone()),
                ..ConnectFlags::default()
            };
            return Target::new(&socket_flags, None);
        }

        Ok(target)
    }
}

/// Whether the operator has given the server's address: by a flag, a variable or a profile.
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

/// Makes a path absolute, so that it stays valid when the working directory changes.
pub fn absolute(path: impl AsRef<Path>) -> PathBuf {
    std::path::absolute(path.as_ref()).unwrap_or_else(|_| path.as_ref().to_owned())
}

/// Whether `address` is on the loopback interface and has the listener's port.
fn listens_at(listener: &Listener, address: Option<&str>) -> bool {
    let Some((host, port)) = address.and_then(|address| address.rsplit_once(':')) else {
        return false;
    };

    let host = host.trim_matches(['[', ']']);
    let is_loopback =
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    is_loopback && port.parse() == Ok(listener.address.port())
}
