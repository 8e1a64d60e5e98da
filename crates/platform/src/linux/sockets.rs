//! Who listens on which TCP port, and the addresses of Unix sockets.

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

/// How `/proc/net/tcp` calls a socket that listens.
const LISTENS: &str = "0A";

/// A path, or behind `@` a name in the abstract namespace.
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
    let open = File::open(directory)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd()));
    if !short.exists() {
        let text = format!(
            "the path {} is too long for a socket while /proc is not mounted",
            directory.display()
        );
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    use_path(&short)
}

/// Everybody who listens on this machine.
#[must_use]
pub fn listeners() -> Vec<Listener> {
    let sockets = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    let sockets: Vec<(SocketAddr, String)> = sockets
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(socket)
        .collect();
    let owners = owners(
        &sockets
            .iter()
            .map(|(_, link)| link.as_str())
            .collect::<Vec<_>>(),
    );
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

/// The address of a line of the table, if somebody listens there, and how links to the socket look.
fn socket(line: &str) -> Option<(SocketAddr, String)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
    let (ip, port) = local.split_once(':').filter(|_| *state == LISTENS)?;
    Some((
        SocketAddr::new(address(ip)?, u16::from_str_radix(port, 16).ok()?),
        format!("socket:[{inode}]"),
    ))
}

/// Reads words of four bytes, each in the order of this machine.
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

/// Which of these sockets belong to whom.
fn owners(links: &[&str]) -> Vec<(String, Process)> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let mut found = Vec::new();
    for id in ids {
        let files = fs::read_dir(format!("/proc/{id}/fd"))
            .into_iter()
            .flatten()
            .flatten();
        let open = files.filter_map(|file| {
            fs::read_link(file.path())
                .ok()?
                .into_os_string()
                .into_string()
                .ok()
        });
        let own: Vec<String> = open.filter(|link| links.contains(&link.as_str())).collect();
        if let Some(process) = Process::of(id).filter(|_| !own.is_empty()) {
            found.extend(own.into_iter().map(|link| (link, process.clone())));
        }
    }
    found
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
