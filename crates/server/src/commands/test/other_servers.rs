//! Notices when the tests use a server that injects no faults. They would pass there, whatever their bugs.
//!
//! It only looks at the tests' processes and their connections from time to time, and connects to nothing.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use mainstay_platform::{Listener, Process, listeners, peers, process_ids};

use crate::child::quoted;
use crate::commands::supervised::first_line;
use crate::processes;
use crate::serve::test_server::RUN_VARIABLE;

/// Whatever listens at Temporal's port is taken for a server, also the proxy of a container.
const TEMPORAL_PORT: u16 = 7233;

/// A server that the tests have used, and that injects no faults.
#[derive(Debug, thiserror::Error)]
pub enum OtherServer {
    #[error(
        "the tests started another server, {command}, which injects no faults. Let the SDK find its server without a path or \
         download directory of your own, or name this binary, or leave those tests out"
    )]
    Started { command: String },
    #[error(
        "the tests started {command} without the variable {RUN_VARIABLE} of this run, so it injects no faults. Pass that \
         variable on, or leave those tests out"
    )]
    WithoutVariable { command: String },
    #[error(
        "the tests connected to another server, at {address}, which injects no faults. They must connect to TEMPORAL_ADDRESS; \
         if their port is fixed, stop that server and pass --port"
    )]
    Connected { address: SocketAddr },
}

/// The servers that were running on this machine before the tests.
pub struct RunningServers(Vec<Listener>);

impl RunningServers {
    pub fn find() -> Self {
        let mut servers = listeners();
        servers.retain(|listener| {
            let arguments = listener.process.as_ref().map(Process::arguments);
            listener.address.port() == TEMPORAL_PORT
                || arguments.is_some_and(|arguments| server_kind(&arguments).is_some())
        });
        Self(servers)
    }

    /// Whether a connection to `peer` goes to one of these servers, or to Temporal's port on another machine.
    fn is_reached_at(&self, peer: SocketAddr) -> bool {
        if !peer.ip().is_loopback() && peer.port() == TEMPORAL_PORT {
            return true;
        }

        let mut servers = self.0.iter().filter(|server| {
            server.address == peer || (peer.ip().is_loopback() && server.is_in_the_way(peer))
        });
        // A server may have ended since, and left its port to one of the tests.
        servers.any(|server| listeners().contains(server))
    }
}

/// Watches the processes of one run of the tests.
pub struct Watch<'a> {
    running_servers: &'a RunningServers,
    /// The entry that the run's processes inherit in their environment.
    variable: OsString,
    /// The processes that are older than the run, and so need no look.
    older: BTreeSet<u32>,
}

impl<'a> Watch<'a> {
    /// Must be called before the tests start. `directory` is that of the run.
    pub fn new(running_servers: &'a RunningServers, directory: &Path) -> Self {
        let mut variable = OsString::from(format!("{RUN_VARIABLE}="));
        variable.push(directory);
        Self {
            running_servers,
            variable,
            older: process_ids().into_iter().collect(),
        }
    }

    /// Waits until the tests use another server, which may be never. `group` is the process group of their command.
    pub async fn other_server(mut self, group: u32, interval: Duration) -> OtherServer {
        loop {
            tokio::time::sleep(interval).await;
            if let Some(server) = self.look(group) {
                return server;
            }
        }
    }

    fn look(&mut self, group: u32) -> Option<OtherServer> {
        // The id of an older process that has ended may be given to one of the tests.
        let ids: BTreeSet<u32> = process_ids().into_iter().collect();
        self.older.retain(|id| ids.contains(id));

        // A daemon leaves the group, and a tool like tox clears the environment. Few processes do both.
        let mut members: Vec<Process> = ids
            .difference(&self.older)
            .filter_map(|id| Process::of(*id))
            .collect();
        members.retain(|process| process.group() == Some(group) || self.has_variable(process));

        if let Some(server) = members.iter().find_map(|process| self.examine(process)) {
            return Some(server);
        }
        peers(&members)
            .into_iter()
            .find(|peer| self.running_servers.is_reached_at(*peer))
            .map(|address| OtherServer::Connected { address })
    }

    fn has_variable(&self, process: &Process) -> bool {
        process.environment().contains(&self.variable)
    }

    /// Returns what is wrong with a process of the run, if it is a server that injects no faults.
    fn examine(&self, process: &Process) -> Option<OtherServer> {
        let arguments = process.arguments();
        let kind = server_kind(&arguments)?;
        let is_mainstay = is_mainstay(process);
        let has_variable = self.has_variable(process);

        // A process that has ended meanwhile seems to have neither an executable nor variables.
        if process.arguments() != arguments {
            return None;
        }

        let command = first_line(&quoted(&arguments));
        if !is_mainstay || kind == ServerKind::Production {
            Some(OtherServer::Started { command })
        } else if has_variable {
            None
        } else {
            Some(OtherServer::WithoutVariable { command })
        }
    }
}

/// Whether a process is Mainstay, also if it was started through a link with the name of Temporal's server.
fn is_mainstay(process: &Process) -> bool {
    let own = Process::own().and_then(|own| own.executable());
    let has_its_executable = process
        .executable()
        .is_some_and(|executable| executable.ends_with("mainstay") || own == Some(executable));

    // The name covers a version manager's shim, which is about to execute Mainstay.
    has_its_executable || processes::is_server(process)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerKind {
    /// A development server, or one that skips time.
    ForTests,
    /// It injects no faults even if it is Mainstay.
    Production,
}

/// Recognizes the command line of a server, Temporal's or Mainstay's. That of a script or a wrapper which starts one
/// does not count, since the server itself appears next.
fn server_kind(arguments: &[OsString]) -> Option<ServerKind> {
    let (program, rest) = arguments.split_first()?;
    let name = Path::new(program).file_name()?.to_string_lossy();
    let words: Vec<&str> = rest.iter().filter_map(|word| word.to_str()).collect();

    // Tests may give a server any name. Only with a known one may global flags come before the subcommand.
    let is_known = name.starts_with("temporal") || name == "mainstay";
    let has_subcommand = |subcommand: &str| {
        let position = words
            .windows(2)
            .position(|pair| pair[0] == "server" && pair[1] == subcommand);
        position.is_some_and(|position| position == 0 || is_known)
    };
    // The servers that skip time take their port as the first argument.
    let begins_with_port = words
        .first()
        .is_some_and(|word| word.parse::<u16>().is_ok());

    if has_subcommand("start-dev") || has_subcommand("start-test") || (is_known && begins_with_port)
    {
        Some(ServerKind::ForTests)
    } else if name == "temporal-server" || (is_known && has_subcommand("start")) {
        Some(ServerKind::Production)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_told_from_their_clients_and_wrappers() {
        let for_tests = Some(ServerKind::ForTests);
        let production = Some(ServerKind::Production);

        for (line, kind) in [
            ("/opt/cli server start-dev --port 1", for_tests),
            ("temporal --log-level warn server start-dev", for_tests),
            ("./temporal-test-server 7233", for_tests),
            ("/bin/mainstay 7233", for_tests),
            ("mainstay server start", production),
            ("temporal-server --env docker start", production),
            ("temporal workflow start", None),
            ("/bin/sh /tmp/temporal-latest server start-dev", None),
            ("timeout 60 mainstay server start-dev", None),
            ("shop server start", None),
            ("sleep 7233", None),
            ("", None),
        ] {
            let arguments: Vec<OsString> = line.split_whitespace().map(Into::into).collect();
            assert_eq!(server_kind(&arguments), kind, "{line}");
        }
    }

    #[test]
    fn port_of_temporal_is_another_server_unless_the_run_may_have_opened_it() {
        let is_other = |peer: &str| {
            RunningServers(Vec::new()).is_reached_at(peer.parse().expect("is an address"))
        };

        assert!(is_other("192.0.2.1:7233"));
        assert!(!is_other("192.0.2.1:5432"));
        assert!(!is_other("127.0.0.1:7233"));
    }
}
