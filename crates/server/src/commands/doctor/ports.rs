//! Checks which processes hold the ports that a server needs.

use std::net::{IpAddr, SocketAddr};

use super::findings::Findings;
use crate::processes::{self, Listener};
use crate::serve::settings::Settings;

const ABOUT: &str = "ports";

/// Returns the addresses that a server with these settings listens at, each with its purpose.
pub fn of(settings: &Settings) -> Vec<(SocketAddr, &'static str)> {
    let http = settings
        .http
        .as_ref()
        .map(|http| (http.listen, "the HTTP API"));
    let ui = settings
        .ui
        .as_ref()
        .map(|ui| (ui.listen, "the web interface"));
    let ops = settings.ops.map(|listen| (listen, "metrics"));
    let peers = settings
        .cluster
        .as_ref()
        .map(|cluster| (cluster.peer_listen, "the other nodes"));
    let all = [Some((settings.listen, "gRPC")), http, ui, ops, peers]
        .into_iter()
        .flatten();

    // For port 0 the system chooses a free one.
    all.filter(|(address, _)| address.port() != 0).collect()
}

/// Returns the default addresses of `mainstay server start-dev`.
pub fn usual() -> Vec<(SocketAddr, &'static str)> {
    let local = |port| SocketAddr::new(IpAddr::from([127, 0, 0, 1]), port);
    vec![(local(7233), "gRPC"), (local(8233), "the web interface")]
}

/// Reports who holds each port, with a remark for each that a program other than Mainstay holds.
///
/// `is_served` says that a server answers. Then a port whose process cannot be seen, as it belongs to another user, is
/// taken for that server's.
pub fn check(
    ports: &[(SocketAddr, &'static str)],
    listeners: &[Listener],
    is_served: bool,
    findings: &mut Findings,
) {
    let mut states = Vec::new();

    for (address, purpose) in ports {
        let port = address.port();
        let holder = listeners
            .iter()
            .find(|listener| listener.is_in_the_way(*address));

        let state = match holder.map(|holder| &holder.process) {
            None => format!("{port} is free"),
            Some(Some(process)) if processes::is_server(process) => {
                format!("{port} mainstay (process {})", process.id)
            }
            Some(None) if is_served => format!("{port} in use"),
            Some(other) => {
                let program = match other {
                    Some(process) => format!("{} (process {})", process.name, process.id),
                    None => "another user's program".into(),
                };
                let remark = format!(
                    "{address}, for {purpose}, is in use by {program}: stop that, or start the server on another port"
                );
                findings.remark(ABOUT, remark);
                format!("{port} {program}")
            }
        };
        states.push(state);
    }

    findings.fact(ABOUT, states.join(", "));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::Process;

    fn checked(name: Option<&str>, is_served: bool) -> Findings {
        let process = name.map(|name| Process {
            id: 5,
            name: name.into(),
        });
        let listener = Listener {
            address: "0.0.0.0:8233".parse().expect("parses"),
            process,
        };
        let mut found = Findings::default();
        check(&usual(), &[listener], is_served, &mut found);
        found
    }

    #[test]
    fn whoever_has_a_port_is_named() {
        let other = checked(Some("nginx"), false);
        assert_eq!(other.facts[0].text, "7233 is free, 8233 nginx (process 5)");
        let wanted = "127.0.0.1:8233, for the web interface, is in use by nginx (process 5): stop that, or start the server on another port";
        assert_eq!(other.remarks[0].text, wanted);
        assert!(checked(Some("mainstay"), false).remarks.is_empty());
        assert!(checked(None, true).remarks.is_empty());
        assert!(
            checked(None, false).remarks[0]
                .text
                .contains("another user's program")
        );
    }
}
