//! The TCP listeners and connections of this machine, and the addresses of Unix sockets.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net;
use std::path::{Path, PathBuf};

use super::{process_ids, read};
use crate::{Listener, Peer, Process, Socket};

const TCP_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// The columns of a socket's two addresses in those tables.
const LOCAL_COLUMN: usize = 1;
const REMOTE_COLUMN: usize = 2;
/// The state of a connected socket in `/proc/net/tcp`.
const STATE_ESTABLISHED: &str = "01";
/// The state of a listening socket in `/proc/net/tcp`.
const STATE_LISTEN: &str = "0A";

/// The address of a Unix socket: a path, or `@` followed by a name in the abstract namespace.
pub fn socket_address(name: &OsStr) -> io::Result<net::SocketAddr> {
    match name.as_bytes() {
        [b'@', name @ ..] => net::SocketAddr::from_abstract_name(name),
        _ => net::SocketAddr::from_pathname(name),
    }
}

/// Calls a function with a short path to a directory: that of an open descriptor.
pub fn with_short_path<T>(
    directory: &Path,
    use_path: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let descriptor = File::open(directory)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", descriptor.as_raw_fd()));
    if !short.exists() {
        let text = format!(
            "the path {} is too long for a socket while /proc is not mounted",
            directory.display()
        );
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    use_path(&short)
}

/// The TCP listeners of this network namespace, with their processes as far as this user may see them.
#[must_use]
pub fn listeners() -> Vec<Listener> {
    let tables = TCP_TABLES.map(read);
    let sockets: Vec<(SocketAddr, String)> = tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(socket)
        .collect();

    let links: Vec<&str> = sockets.iter().map(|(_, link)| link.as_str()).collect();
    let owners = owners(&links);
    let owner = |link: &str| {
        owners
            .iter()
            .find(|(owned, _)| owned == link)
            .map(|(_, process)| process.clone())
    };

    sockets
        .into_iter()
        .map(|(address, link)| Listener {
            address,
            process: owner(&link),
        })
        .collect()
}

/// The sockets that these processes have open.
#[must_use]
pub fn open_sockets(processes: &[Process]) -> BTreeSet<Socket> {
    processes
        .iter()
        .flat_map(|process| open_links(process.id))
        .filter(|link| link.starts_with("socket:"))
        .map(|name| Socket { name })
        .collect()
}

/// The other ends of the TCP connections among these sockets. The kernel takes about 10 ms to write its tables, however
/// few connections there are.
#[must_use]
pub fn peers(sockets: &BTreeSet<Socket>) -> Vec<Peer> {
    let tables = TCP_TABLES.map(read);
    tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(connection)
        .filter_map(|(peer, name)| sockets.contains(&Socket { name }).then_some(peer))
        .collect()
}

/// Parses a line of `/proc/net/tcp`, if it is of a listening socket. Returns its address, and the target of the links to
/// it in `/proc/PID/fd`.
fn socket(line: &str) -> Option<(SocketAddr, String)> {
    endpoint(line, STATE_LISTEN, LOCAL_COLUMN)
}

/// As [`socket`], for a connected socket and its other end.
fn connection(line: &str) -> Option<(Peer, String)> {
    let (own, _) = endpoint(line, STATE_ESTABLISHED, LOCAL_COLUMN)?;
    let (address, link) = endpoint(line, STATE_ESTABLISHED, REMOTE_COLUMN)?;

    // A connection to one of this machine's addresses also comes from that address.
    let is_local = address.ip().is_loopback() || address.ip() == own.ip();
    Some((Peer { address, is_local }, link))
}

fn endpoint(line: &str, wanted_state: &str, column: usize) -> Option<(SocketAddr, String)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let end = fields.get(column)?;
    let state = fields.get(3)?;
    let inode = fields.get(9)?;

    let (ip, port) = end.split_once(':').filter(|_| *state == wanted_state)?;
    Some((
        SocketAddr::new(address(ip)?, u16::from_str_radix(port, 16).ok()?),
        format!("socket:[{inode}]"),
    ))
}

/// Parses an IP address of `/proc/net/tcp`: hexadecimal words of four bytes, each in this machine's byte order.
fn address(text: &str) -> Option<IpAddr> {
    let words: Option<Vec<[u8; 4]>> = (0..text.len() / 8)
        .map(|word| {
            u32::from_str_radix(text.get(word * 8..word * 8 + 8)?, 16)
                .ok()
                .map(u32::to_ne_bytes)
        })
        .collect();
    match words?.as_slice() {
        [one] => Some(Ipv4Addr::from(*one).into()),
        four @ [_, _, _, _] => {
            Some(Ipv6Addr::from(<[u8; 16]>::try_from(four.concat()).ok()?).to_canonical())
        }
        _ => None,
    }
}

/// Finds the processes that have these sockets open. Returns a pair for each socket and each of its processes.
fn owners(links: &[&str]) -> Vec<(String, Process)> {
    let mut owners = Vec::new();
    for id in process_ids() {
        let mut owned = open_links(id);
        owned.retain(|link| links.contains(&link.as_str()));
        if !owned.is_empty()
            && let Some(process) = Process::of(id)
        {
            owners.extend(owned.into_iter().map(|link| (link, process.clone())));
        }
    }
    owners
}

/// The targets of the links in `/proc/PID/fd`: the files and sockets that a process has open.
fn open_links(id: u32) -> Vec<String> {
    let files = fs::read_dir(format!("/proc/{id}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    files
        .filter_map(|file| fs::read_link(file.path()).ok())
        .filter_map(|target| target.into_os_string().into_string().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_s_table_is_read() {
        let line = "   0: 0100007F:1C41 00000000:0000 0A 00000000:00000000 00:00000000 00000000  0  0 2019711 1 0 100 0 0 10 0";
        let wanted = (
            "127.0.0.1:7233".parse().expect("parses"),
            "socket:[2019711]".to_owned(),
        );
        assert_eq!(
            socket(line).filter(|_| cfg!(target_endian = "little")),
            Some(wanted)
        );
        assert_eq!(socket(&line.replace(" 0A ", " 01 ")), None, "a connection");
        assert_eq!(socket("  sl  local_address rem_address   st"), None);
        assert_eq!(
            address("00000000000000000000000000000000"),
            Some(Ipv6Addr::UNSPECIFIED.into())
        );
    }

    #[test]
    fn peers_are_those_of_the_given_processes() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let server = listener.local_addr().expect("has one");
        let _client = std::net::TcpStream::connect(server).expect("connects");

        let peer = Peer {
            address: server,
            is_local: true,
        };
        let own_sockets = open_sockets(&[Process::own().expect("runs")]);
        assert!(peers(&own_sockets).contains(&peer));
        assert!(peers(&open_sockets(&[])).is_empty());
    }

    #[test]
    fn a_connection_to_the_address_that_it_comes_from_is_local() {
        let is_local = |remote: &str| {
            let line = format!("0: 010200C0:9C40 {remote}:1C41 01 0:0 0:0 0 1000 0 77");
            connection(&line).map(|(peer, _)| peer.is_local)
        };

        assert_eq!(is_local("010200C0"), Some(true));
        assert_eq!(is_local("020200C0"), Some(false));
    }

    #[test]
    fn abstract_names_begin_with_an_at_sign() {
        assert_eq!(
            socket_address("@notify".as_ref())
                .expect("valid")
                .as_abstract_name(),
            Some(&b"notify"[..])
        );
    }
}
