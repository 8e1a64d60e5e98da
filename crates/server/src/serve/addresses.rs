//! Parses and checks the addresses in flags: where to listen, where others reach this node, and where it reaches them.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use thiserror::Error;

/// Why an address in a flag cannot be used.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum AddressError {
    #[error("{flag} {text} is not ADDRESS:PORT; leave out {scheme}://")]
    HasScheme {
        flag: &'static str,
        text: String,
        scheme: String,
    },
    #[error("{flag} {text} is not ADDRESS:PORT")]
    NoPort { flag: &'static str, text: String },
    #[error(
        "{flag} {text} has no address; write 127.0.0.1:{port} for this machine only, or 0.0.0.0:{port} for all networks"
    )]
    NoHost {
        flag: &'static str,
        text: String,
        port: u16,
    },
    /// The name may resolve later, when DNS is reachable.
    #[error("the address {host} is not known; use an IP address of this machine, as 127.0.0.1")]
    Unresolved { host: String },
    #[error("--advertise {text} is not HOST or HOST:PORT")]
    InvalidAdvertise { text: String },
    #[error("{first} and {second} both have the port {port}; give each its own")]
    SamePort {
        first: &'static str,
        second: &'static str,
        port: u16,
    },
}

/// Parses and resolves an address to listen on, which `flag` gives as `ADDRESS:PORT`.
pub fn listen(flag: &'static str, text: &str) -> Result<SocketAddr, AddressError> {
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(AddressError::HasScheme {
            flag,
            text: text.to_owned(),
            scheme: scheme.to_owned(),
        });
    }

    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    let port = port.parse().map_err(|_| AddressError::NoPort {
        flag,
        text: text.to_owned(),
    })?;

    // Go programs take `:7233` for all addresses. But `$HOST:7233` with an unset variable looks the same.
    if host.is_empty() {
        return Err(AddressError::NoHost {
            flag,
            text: text.to_owned(),
            port,
        });
    }
    resolve(host.trim_matches(['[', ']']), port)
}

/// Resolves a host name. IPv4 is preferred, since clients try it first for `localhost`.
pub fn resolve(host: &str, port: u16) -> Result<SocketAddr, AddressError> {
    let candidates: Vec<SocketAddr> = (host, port)
        .to_socket_addrs()
        .map(Iterator::collect)
        .unwrap_or_default();
    let ipv4 = candidates.iter().find(|address| address.is_ipv4());
    if let Some(address) = ipv4.or(candidates.first()) {
        return Ok(*address);
    }

    // A minimal system may have no hosts file that defines this name.
    if host == "localhost" {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    }

    let host = if host.is_empty() { "\"\"" } else { host };
    Err(AddressError::Unresolved {
        host: host.to_owned(),
    })
}

/// Parses `--advertise` into a host and an optional port. An IPv6 address gets brackets, so that a port can be appended.
pub fn advertised(text: &str, peer_port: u16) -> Result<(String, Option<u16>), AddressError> {
    let is_v6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();

    // `fd00::a:7333` is a valid address, but for a node that listens on 7333 the end is the port.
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
            let port = port.parse().map_err(|_| AddressError::InvalidAdvertise {
                text: text.to_owned(),
            })?;
            let host = if is_v6(host) {
                format!("[{host}]")
            } else {
                host.to_owned()
            };
            Ok((host, Some(port)))
        }
        _ => Ok((text.to_owned(), None)),
    }
}

/// A warning for each address of `--join` that is malformed, so that no node can be reached there.
pub fn unreachable_of<'a>(join: impl Iterator<Item = &'a str>) -> Vec<String> {
    join.map(str::trim)
        .filter(|text| !text.is_empty())
        .filter_map(|text| unreachable("--join", text))
        .collect()
}

/// A warning unless `text` has the form `HOST:PORT`. The host is not resolved.
fn unreachable(flag: &str, text: &str) -> Option<String> {
    if let Some((scheme, _)) = text.split_once("://") {
        return Some(format!(
            "{flag} {text} is not HOST:PORT; leave out {scheme}://"
        ));
    }

    let is_host =
        |host: &str| !host.is_empty() && !host.ends_with(':') && !host.contains([' ', ',', '/']);
    let is_well_formed = text
        .rsplit_once(':')
        .is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok());
    (!is_well_formed).then(|| {
        format!("{flag} {text} is not HOST:PORT, with the port of that node's --peer-listen")
    })
}

/// Refuses two flags whose addresses cannot both be bound.
pub fn check_distinct(ports: &[(&'static str, Option<SocketAddr>)]) -> Result<(), AddressError> {
    // Port 0 never conflicts, since the system picks a free one.
    let fixed: Vec<_> = ports
        .iter()
        .filter_map(|&(flag, address)| Some((flag, address.filter(|address| address.port() != 0)?)))
        .collect();

    for (index, &(second, address)) in fixed.iter().enumerate() {
        let conflict = fixed[..index]
            .iter()
            .find(|(_, earlier)| overlap(address, *earlier));
        if let Some(&(first, _)) = conflict {
            return Err(AddressError::SamePort {
                first,
                second,
                port: address.port(),
            });
        }
    }
    Ok(())
}

/// Whether two addresses are the same, or one is the wildcard address of the other's family and port.
fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let has_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    let shares_port = one.port() == other.port() && one.is_ipv4() == other.is_ipv4();

    one == other || (shares_port && has_wildcard)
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
        assert!(
            resolve("no such host", 1)
                .is_err_and(|error| matches!(error, AddressError::Unresolved { .. }))
        );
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
                .map_err(|error| error.to_string())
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
