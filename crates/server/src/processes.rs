//! Processes of this machine and the ports on which they listen, as Linux tells it in `/proc`. Other systems tell
//! nothing here, and a user learns little of the processes of others.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// Environment variables by name; an error for those that are not UTF-8.
pub type Variables = BTreeMap<String, Result<String, OsString>>;

/// How `/proc/net/tcp` calls a socket that listens.
const LISTENS: &str = "0A";
const NAME: &str = "mainstay";

/// A process, and what this user may know of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    pub id: u32,
    pub name: String,
}

/// An address on which somebody listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub address: SocketAddr,
    /// None if it is another user's.
    pub process: Option<Process>,
}

impl Listener {
    /// Whether nobody else can listen at an address because of this one.
    pub fn is_in_the_way(&self, address: SocketAddr) -> bool {
        let is_any = self.address.ip().is_unspecified() || address.ip().is_unspecified();
        self.address.port() == address.port() && (is_any || self.address.ip() == address.ip())
    }
}

/// Who listens at an address, for a sentence.
pub fn holder(address: SocketAddr) -> String {
    let holder = listeners().into_iter().find(|known| known.is_in_the_way(address)).and_then(|known| known.process);
    match holder {
        Some(Process { id, name }) => format!("{name} (process {id})"),
        None => "another program".into(),
    }
}

impl Process {
    /// None if there is none, or not any more.
    pub fn of(id: u32) -> Option<Self> {
        let name = fs::read_to_string(format!("/proc/{id}/comm")).ok()?.trim().to_owned();
        Some(Self { id, name })
    }

    /// Whether it is one of ours, also if the binary was renamed.
    pub fn is_server(&self) -> bool {
        self.name == NAME || fs::read_to_string("/proc/self/comm").is_ok_and(|own| own.trim_end() == self.name)
    }

    /// A file or link that the system has about it.
    fn about(&self, what: &str) -> PathBuf {
        Path::new("/proc").join(self.id.to_string()).join(what)
    }

    /// How it was started.
    pub fn arguments(&self) -> Vec<OsString> {
        parts(&self.about("cmdline"))
    }

    /// Its variables that may be settings.
    pub fn variables(&self) -> Variables {
        let texts = parts(&self.about("environ")).into_iter().filter_map(|pair| pair.into_string().ok());
        let pairs =
            texts.filter_map(|pair| pair.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())));
        pairs.filter(|(name, _)| name.starts_with("MAINSTAY_")).map(|(name, value)| (name, Ok(value))).collect()
    }

    /// Where its relative paths begin.
    pub fn directory(&self) -> Option<PathBuf> {
        fs::read_link(self.about("cwd")).ok()
    }

    /// The file to which it logs, if it is one.
    pub fn log(&self) -> Option<PathBuf> {
        fs::read_link(self.about("fd/2")).ok().filter(|path| path.is_file())
    }

    /// How many files it may have open.
    pub fn files_max(&self) -> Option<u64> {
        let limits = fs::read_to_string(self.about("limits")).ok()?;
        let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
        line.split_whitespace().next()?.parse().ok()
    }
}

/// Texts with a zero behind each.
fn parts(path: &Path) -> Vec<OsString> {
    let bytes = fs::read(path).unwrap_or_default();
    let all = bytes.strip_suffix(&[0]).unwrap_or(&bytes).split(|byte| *byte == 0);
    all.filter(|_| !bytes.is_empty()).map(|part| OsString::from_vec(part.to_vec())).collect()
}

/// Everybody who listens on this machine.
pub fn listeners() -> Vec<Listener> {
    let sockets = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let sockets: Vec<(SocketAddr, String)> =
        sockets.iter().flat_map(|table| table.lines()).filter_map(socket).collect();
    let owners = owners(&sockets.iter().map(|(_, link)| link.as_str()).collect::<Vec<_>>());
    let owner = |link: &str| owners.iter().find(|(owned, _)| owned == link).map(|(_, process)| process.clone());
    sockets.into_iter().map(|(address, link)| Listener { address, process: owner(&link) }).collect()
}

/// The address of a line of the table, if somebody listens there, and how links to the socket look.
fn socket(line: &str) -> Option<(SocketAddr, String)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
    let (ip, port) = local.split_once(':').filter(|_| *state == LISTENS)?;
    Some((SocketAddr::new(address(ip)?, u16::from_str_radix(port, 16).ok()?), format!("socket:[{inode}]")))
}

/// Reads words of four bytes, each in the order of this machine.
fn address(text: &str) -> Option<IpAddr> {
    let words: Option<Vec<[u8; 4]>> = (0..text.len() / 8)
        .map(|word| u32::from_str_radix(text.get(word * 8..word * 8 + 8)?, 16).ok().map(u32::to_ne_bytes))
        .collect();
    match words?.as_slice() {
        [one] => Some(Ipv4Addr::from(*one).into()),
        four @ [_, _, _, _] => Some(Ipv6Addr::from(<[u8; 16]>::try_from(four.concat()).ok()?).to_canonical()),
        _ => None,
    }
}

/// Which of these sockets belong to whom.
fn owners(links: &[&str]) -> Vec<(String, Process)> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let mut found = Vec::new();
    for id in ids {
        let files = fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
        let open = files.filter_map(|file| fs::read_link(file.path()).ok()?.into_os_string().into_string().ok());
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
        let wanted = ("127.0.0.1:7233".parse().expect("parses"), "socket:[2019711]".to_owned());
        assert_eq!(socket(line).filter(|_| cfg!(target_endian = "little")), Some(wanted));
        assert_eq!(socket(&line.replace(" 0A ", " 01 ")), None, "a connection");
        assert_eq!(socket("  sl  local_address rem_address   st"), None);
        assert_eq!(address("00000000000000000000000000000000"), Some(Ipv6Addr::UNSPECIFIED.into()));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn whoever_listens_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let address = listener.local_addr().expect("tells");
        let all = listeners();
        let own = all.iter().find(|known| known.address == address).expect("is listed");
        let process = own.process.clone().expect("is this one");
        assert_eq!(holder(address), format!("{} (process {})", process.name, process.id));
        assert_eq!(process.id, std::process::id());
        assert!(!process.arguments().is_empty() && process.directory().is_some() && process.files_max() > Some(0));
    }
}
