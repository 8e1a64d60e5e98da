//! The TCP listeners of this machine, and the addresses of Unix sockets.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net;
use std::path::{Path, PathBuf};

use crate::{Listener, Process};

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
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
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

/// Parses a line of `/proc/net/tcp`, if it is of a listening socket. Returns its address, and the target of the links to
/// it in `/proc/PID/fd`.
fn socket(line: &str) -> Option<(SocketAddr, String)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let local = fields.get(1)?;
    let state = fields.get(3)?;
    let inode = fields.get(9)?;

    let (ip, port) = local.split_once(':').filter(|_| *state == STATE_LISTEN)?;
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
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());

    let mut owners = Vec::new();
    for id in ids {
        let files = fs::read_dir(format!("/proc/{id}/fd"))
            .into_iter()
            .flatten()
            .flatten();
        let targets = files.filter_map(|file| {
            fs::read_link(file.path())
                .ok()?
                .into_os_string()
                .into_string()
                .ok()
        });
        let owned: Vec<String> = targets
            .filter(|link| links.contains(&link.as_str()))
            .collect();
        if !owned.is_empty()
            && let Some(process) = Process::of(id)
        {
            owners.extend(owned.into_iter().map(|link| (link, process.clone())));
        }
    }
    owners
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
    fn abstract_names_begin_with_an_at_sign() {
        assert_eq!(
            socket_address("@notify".as_ref())
                .expect("valid")
                .as_abstract_name(),
            Some(&b"notify"[..])
        );
    }
}
