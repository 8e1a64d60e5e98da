//! Addresses as flags have them: where to listen, where others reach this node, and where it reaches them.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use crate::Failure;

/// An address to listen on, from `ADDRESS:PORT`.
pub fn listen(flag: &str, text: &str) -> Result<SocketAddr, Failure> {
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!(
            "{flag} {text} is not ADDRESS:PORT; leave out {scheme}://"
        ));
    }
    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    let port = port
        .parse()
        .map_err(|_| format!("{flag} {text} is not ADDRESS:PORT"))?;
    // Go's programs take it for all addresses. But `$HOST:7233` with an unset variable looks the same.
    if host.is_empty() {
        return Err(format!(
            "{flag} {text} has no address; write 127.0.0.1:{port} for this machine only, or 0.0.0.0:{port} for all networks"
        ));
    }
    resolve(host.trim_matches(['[', ']']), port)
}

const UNRESOLVED: &str = "is not known; use an IP address of this machine, as 127.0.0.1";

/// Resolves a host name. IPv4 is preferred, since clients try it first for `localhost`.
pub fn resolve(host: &str, port: u16) -> Result<SocketAddr, Failure> {
    let found: Vec<SocketAddr> = (host, port)
        .to_socket_addrs()
        .map(Iterator::collect)
        .unwrap_or_default();
    let best = found
        .iter()
        .find(|address| address.is_ipv4())
        .or(found.first());
    // This name is the machine itself, also where no file says so, as on a small system.
    let itself = (host == "localhost").then(|| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let host = if host.is_empty() { "\"\"" } else { host };
    best.copied()
        .or(itself)
        .ok_or_else(|| format!("the address {host} {UNRESOLVED}"))
}

/// Whether [`resolve`] caused a failure. The name may resolve later, when DNS is reachable.
pub fn is_unresolved(failure: &str) -> bool {
    failure.contains(UNRESOLVED)
}

/// The host and the port of `--advertise`. An IPv6 address gets brackets, so that a port can be put behind it.
pub fn advertised(text: &str, peer_port: u16) -> Result<(String, Option<u16>), Failure> {
    let is_v6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
    // `fd00::a:7333` is an address, too, but whoever listens on 7333 means the port.
    if let Some(host) = text
        .strip_suffix(&format!(":{peer_port}"))
        .filter(|host| is_v6(host))
    {
        return Ok((format!("[{host}]"), Some(peer_port)));
    }
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(text);
    if is_v6(bare) {
        return Ok((format!("[{bare}]"), None));
    }
    match text.rsplit_once(':') {
        Some((host, port)) if !host.ends_with(':') => {
            let port = port
                .parse()
                .map_err(|_| format!("--advertise {text} is not HOST or HOST:PORT"))?;
            Ok((
                if is_v6(host) {
                    format!("[{host}]")
                } else {
                    host.to_owned()
                },
                Some(port),
            ))
        }
        _ => Ok((text.to_owned(), None)),
    }
}

/// A sentence for each address of `--join` at which no node can be reached.
pub fn unreachable_of<'a>(join: impl Iterator<Item = &'a str>) -> Vec<String> {
    join.map(str::trim)
        .filter(|text| !text.is_empty())
        .filter_map(|text| unreachable("--join", text))
        .collect()
}

fn unreachable(flag: &str, text: &str) -> Option<String> {
    if let Some((scheme, _)) = text.split_once("://") {
        return Some(format!(
            "{flag} {text} is not HOST:PORT; leave out {scheme}://"
        ));
    }
    let is_name =
        |host: &str| !host.is_empty() && !host.ends_with(':') && !host.contains([' ', ',', '/']);
    let is_fine = text
        .rsplit_once(':')
        .is_some_and(|(host, port)| is_name(host) && port.parse::<u16>().is_ok());
    (!is_fine).then(|| {
        format!("{flag} {text} is not HOST:PORT, with the port of that node's --peer-listen")
    })
}

/// Refuses two flags that name the same port.
pub fn check_distinct(ports: &[(&str, Option<SocketAddr>)]) -> Result<(), Failure> {
    // For 0 the system finds a free one.
    let ports: Vec<_> = ports
        .iter()
        .filter_map(|(flag, at)| Some((flag, at.filter(|at| at.port() != 0)?)))
        .collect();
    for (index, (flag, one)) in ports.iter().enumerate() {
        let overlaps = |other: &SocketAddr| {
            let is_any = one.ip().is_unspecified() || other.ip().is_unspecified();
            one == other || one.port() == other.port() && one.is_ipv4() == other.is_ipv4() && is_any
        };
        if let Some((earlier, _)) = ports[..index].iter().find(|(_, other)| overlaps(other)) {
            return Err(format!(
                "{earlier} and {flag} both have the port {}; give each its own",
                one.port()
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn localhost_is_ipv4() {
        assert_eq!(
            resolve("localhost", 1).expect("resolves").to_string(),
            "127.0.0.1:1"
        );
        assert!(resolve("no such host", 1).is_err_and(|failure| is_unresolved(&failure)));
    }

    #[test]
    fn the_end_of_an_ipv6_address_is_no_port() {
        for (text, host, port) in [
            ("fd00::a:5", "[fd00::a:5]", None),
            ("fd00::a:b", "[fd00::a:b]", None),
            ("fd00::1", "[fd00::1]", None),
            ("fd00::7333", "[fd00::7333]", None),
            ("[fd00::a:7333]", "[fd00::a:7333]", None),
            ("[fd00::a]:5", "[fd00::a]", Some(5)),
            ("fd00::a:7333", "[fd00::a]", Some(7333)),
            ("fd00::a:17333", "[fd00::a]", Some(17333)),
            ("a.example", "a.example", None),
            ("10.0.0.1:5", "10.0.0.1", Some(5)),
        ] {
            assert_eq!(
                advertised(text, 7333),
                Ok((host.to_owned(), port)),
                "{text}"
            );
        }
        assert!(advertised("a.example:http", 7333).is_err());
    }

    #[test]
    fn other_nodes_have_a_host_and_a_port() {
        for fine in ["a.example:7333", "10.0.0.1:1", "[fd00::1]:7333"] {
            assert_eq!(unreachable("--join", fine), None);
        }
        for wrong in [
            "grpc://a:1",
            "a.example",
            ":1",
            "a:1 b:1",
            "a:70000",
            "fd00::1",
        ] {
            assert!(unreachable("--join", wrong).is_some(), "{wrong}");
        }
    }

    #[test]
    fn a_port_serves_one_purpose_on_an_address() {
        let check = |one: &str, other: &str| {
            check_distinct(&[("-a", one.parse().ok()), ("-b", other.parse().ok())])
        };
        assert_eq!(
            check("0.0.0.0:1", "127.0.0.1:1"),
            Err("-a and -b both have the port 1; give each its own".into())
        );
        assert!(check("127.0.0.1:1", "127.0.0.1:1").is_err());
        for (one, other) in [
            ("127.0.0.1:1", "127.0.0.2:1"),
            ("127.0.0.1:0", "127.0.0.1:0"),
            ("0.0.0.0:1", "[::1]:1"),
        ] {
            assert_eq!(check(one, other), Ok(()));
        }
    }
}
