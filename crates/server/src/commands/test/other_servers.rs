//! Notices when the tests use a server that injects no faults. They would pass there, whatever their bugs.
//!
//! It only looks at the tests' processes and their connections from time to time, and connects to nothing. At the end of
//! a run it kills the servers that the tests have left.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use mainstay_platform::{
    Listener, Peer, Process, Socket, listeners, open_sockets, peers, process_ids,
};
use rustix::process::{Pid, Signal, kill_process};

use crate::child::quoted;
use crate::commands::supervised::first_line;
use crate::processes;
use crate::serve::test_server::RUN_VARIABLE;

/// Whatever listens at Temporal's port is taken for a server, also the proxy of a container.
const TEMPORAL_PORT: u16 = 7233;
/// On a machine with many processes or connections a look is slow. The pause after it is then this many times as long,
/// up to [`PAUSE_MAX`], so that the watch leaves the CPU to the tests.
const PAUSE_PER_LOOK: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often the peers of the same sockets are read again. A socket may not have been connected yet the last time.
const PEERS_INTERVAL: Duration = Duration::from_secs(1);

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

    /// Whether a connection goes to one of these servers, or to Temporal's port on another machine.
    fn is_reached_at(&self, peer: Peer) -> bool {
        if !peer.is_local {
            return peer.address.port() == TEMPORAL_PORT;
        }

        // A server may have ended since, and left its port to one of the tests.
        self.0
            .iter()
            .any(|server| server.is_in_the_way(peer.address) && listeners().contains(server))
    }
}

/// Watches the processes of one run of the tests. Dropping it kills the servers among them.
pub struct Watch<'a> {
    running_servers: &'a RunningServers,
    /// The entry that the run's processes inherit in their environment.
    variable: OsString,
    /// The processes that are older than the run, and so need no look.
    older: BTreeSet<u32>,
    /// The addresses with Temporal's port whose listener was examined. That reads the open files of all processes.
    examined: BTreeSet<SocketAddr>,
    /// The sockets whose peers were read last, and when.
    checked_sockets: BTreeSet<Socket>,
    checked_at: Instant,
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
            examined: BTreeSet::new(),
            checked_sockets: BTreeSet::new(),
            checked_at: Instant::now(),
        }
    }

    /// Waits until the tests use another server, which may be never. `group` is the process group of their command.
    pub async fn other_server(&mut self, group: u32, interval: Duration) -> OtherServer {
        let mut pause = interval;
        loop {
            tokio::time::sleep(pause).await;

            let began = Instant::now();
            if let Some(server) = self.look(group) {
                return server;
            }
            pause = interval.max(PAUSE_MAX.min(began.elapsed() * PAUSE_PER_LOOK));
        }
    }

    fn look(&mut self, group: u32) -> Option<OtherServer> {
        let mut members = self.newer_processes();
        members.retain(|process| self.is_member(process, group));
        if let Some(server) = members.iter().find_map(|process| self.examine(process)) {
            return Some(server);
        }

        for peer in self.peers_to_check(&members) {
            let address = peer.address;
            if self.running_servers.is_reached_at(peer) || self.is_later_server(address, group) {
                return Some(OtherServer::Connected { address });
            }
        }
        None
    }

    /// The peers of these processes, or none if all their sockets were checked lately. Reading the peers costs many times
    /// as much as the rest of a look.
    fn peers_to_check(&mut self, members: &[Process]) -> Vec<Peer> {
        let sockets = open_sockets(members);
        let has_new_socket = !sockets.is_subset(&self.checked_sockets);
        let is_due = !sockets.is_empty() && self.checked_at.elapsed() >= PEERS_INTERVAL;
        if !has_new_socket && !is_due {
            return Vec::new();
        }

        self.checked_sockets = sockets;
        self.checked_at = Instant::now();
        peers(&self.checked_sockets)
    }

    /// The processes that have started since the run began.
    fn newer_processes(&mut self) -> Vec<Process> {
        // The id of an older process that has ended may be given to one of the tests.
        let ids: BTreeSet<u32> = process_ids().into_iter().collect();
        self.older.retain(|id| ids.contains(id));

        ids.difference(&self.older)
            .filter_map(|id| Process::of(*id))
            .collect()
    }

    /// A daemon leaves the group, and a tool like tox clears the environment. Few processes do both.
    fn is_member(&self, process: &Process, group: u32) -> bool {
        process.group() == Some(group) || self.has_variable(process)
    }

    fn has_variable(&self, process: &Process) -> bool {
        process.environment().contains(&self.variable)
    }

    /// Whether a local address has Temporal's port, and a process outside the run has opened that since the tests began.
    /// So it is when they start a container.
    fn is_later_server(&mut self, address: SocketAddr, group: u32) -> bool {
        if address.port() != TEMPORAL_PORT || !self.examined.insert(address) {
            return false;
        }

        // A listener whose process ends meanwhile seems to be another user's, so it must still be there afterwards.
        listeners().iter().any(|listener| {
            listener.is_in_the_way(address)
                && self.is_outside(listener, group)
                && listeners().contains(listener)
        })
    }

    /// Whether a listener belongs neither to the run's own server nor to one of its processes.
    fn is_outside(&self, listener: &Listener, group: u32) -> bool {
        let is_of_run =
            |process: &Process| process.id == std::process::id() || self.is_member(process, group);
        !listener.process.as_ref().is_some_and(is_of_run)
    }

    /// Returns what is wrong with a process of the run, if it is a server that injects no faults.
    fn examine(&self, process: &Process) -> Option<OtherServer> {
        let arguments = process.arguments();
        let kind = server_kind(&arguments)?;
        let is_mainstay = is_mainstay(process);

        // The variables cannot be read while `exec` is under way, and so there is one thread. Nor can those of a binary
        // with capabilities, whose executable is hidden too.
        let are_variables_readable = process.threads() != Some(1) && process.executable().is_some();
        let lacks_variable = are_variables_readable && !self.has_variable(process);

        // A process that has ended meanwhile seems to have neither an executable nor variables.
        if process.arguments() != arguments {
            return None;
        }

        let command = first_line(&quoted(&arguments));
        if !is_mainstay || kind == ServerKind::Production {
            Some(OtherServer::Started { command })
        } else if lacks_variable {
            Some(OtherServer::WithoutVariable { command })
        } else {
            None
        }
    }
}

/// A server in a process group of its own, as `setsid` or `timeout` starts it, would outlive tests that are stopped. Other
/// daemons stay: the next run may count on a database that this one has started.
impl Drop for Watch<'_> {
    fn drop(&mut self) {
        for process in self.newer_processes() {
            let is_own_server =
                server_kind(&process.arguments()).is_some() && self.has_variable(&process);
            let id = i32::try_from(process.id).ok().and_then(Pid::from_raw);
            if is_own_server && let Some(id) = id {
                let _has_ended = kill_process(id, Signal::KILL);
            }
        }
    }
}

/// Whether a process is Mainstay, also if it was started through a link or a copy with the name of Temporal's server.
fn is_mainstay(process: &Process) -> bool {
    let size = |path: &Path| path.metadata().ok().map(|metadata| metadata.len());
    let own_size = std::env::current_exe().ok().and_then(|own| size(&own));

    // A copy is known by its size, since comparing the bytes would take too long.
    let has_its_executable = process.executable().is_some_and(|executable| {
        executable.ends_with("mainstay") || (own_size.is_some() && size(&executable) == own_size)
    });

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

    let has_word = |word: &str| words.contains(&word);
    if has_word("--help") || has_word("-h") {
        return None;
    }

    // Only with a known name may global flags come before the subcommand. A server under any other name must have the
    // flags that SDKs pass, since `server start-dev` may also be a command of the user's own program.
    let is_known = name == "temporal" || name.starts_with("mainstay");
    let has_flags_of_sdk = has_word("--port") && has_word("--namespace");
    let has_subcommand = |subcommand: &str| {
        let position = words
            .windows(2)
            .position(|pair| pair[0] == "server" && pair[1] == subcommand);
        position.is_some_and(|position| is_known || (position == 0 && has_flags_of_sdk))
    };

    // The servers that skip time take their port as the first argument.
    let may_skip_time = name.starts_with("temporal-test-server") || name.starts_with("mainstay");
    let begins_with_port = words
        .first()
        .is_some_and(|word| word.parse::<u16>().is_ok());

    let is_for_tests = has_subcommand("start-dev")
        || has_subcommand("start-test")
        || (may_skip_time && begins_with_port);
    let is_production =
        (name == "temporal-server" && has_word("start")) || (is_known && has_subcommand("start"));

    if is_for_tests {
        Some(ServerKind::ForTests)
    } else if is_production {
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
            (
                "/opt/cli server start-dev --port 1 --namespace a",
                for_tests,
            ),
            ("temporal --log-level warn server start-dev", for_tests),
            ("./temporal-test-server 7233", for_tests),
            ("/bin/mainstay 7233", for_tests),
            ("/opt/mainstay-0.3 7233", for_tests),
            ("mainstay server start", production),
            ("temporal-server --env docker start", production),
            ("temporal workflow start", None),
            ("/bin/sh /tmp/temporal-latest server start-dev", None),
            ("timeout 60 mainstay server start-dev", None),
            ("shop server start", None),
            ("make server start-test", None),
            ("shop server start-dev --port 8000", None),
            ("temporal server start-dev --help", None),
            ("temporal-codec-server 8081", None),
            ("temporal-shop server start", None),
            ("temporal-server --version", None),
            ("sleep 7233", None),
            ("", None),
        ] {
            let arguments: Vec<OsString> = line.split_whitespace().map(Into::into).collect();
            assert_eq!(server_kind(&arguments), kind, "{line}");
        }
    }

    #[test]
    fn port_of_temporal_is_another_server_unless_the_run_may_have_opened_it() {
        let is_other = |address: &str, is_local: bool| {
            let address = address.parse().expect("is an address");
            RunningServers(Vec::new()).is_reached_at(Peer { address, is_local })
        };

        assert!(is_other("192.0.2.1:7233", false));
        assert!(!is_other("192.0.2.1:5432", false));
        assert!(!is_other("192.0.2.1:7233", true));
        assert!(!is_other("127.0.0.1:7233", true));
    }

    #[test]
    fn a_listener_of_another_user_is_outside_the_run() {
        let running_servers = RunningServers(Vec::new());
        let watch = Watch::new(&running_servers, Path::new("no-such-run"));
        let is_outside = |process: Option<Process>| {
            let address = SocketAddr::from(([127, 0, 0, 1], TEMPORAL_PORT));
            watch.is_outside(&Listener { address, process }, u32::MAX)
        };

        assert!(is_outside(None));
        assert!(!is_outside(Process::own()));
    }
}
