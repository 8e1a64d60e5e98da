//! Which processes of this machine are servers, and what they were started with.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;

pub use mainstay_platform::{Listener, Process, listeners};

/// Environment variables by name; an error for those that are not UTF-8.
pub type Variables = BTreeMap<String, Result<String, OsString>>;

const NAME: &str = "mainstay";

/// Who listens at an address, for a sentence.
pub fn holder(address: SocketAddr) -> String {
    let holder = listeners()
        .into_iter()
        .find(|known| known.is_in_the_way(address))
        .and_then(|known| known.process);
    match holder {
        Some(Process { id, name }) => format!("{name} (process {id})"),
        None => "another program".into(),
    }
}

/// Whether it is one of ours, also if the binary was renamed.
pub fn is_server(process: &Process) -> bool {
    process.name == NAME || Process::own().is_some_and(|own| own.name == process.name)
}

/// Its variables that may be settings.
pub fn variables(process: &Process) -> Variables {
    let texts = process
        .environment()
        .into_iter()
        .filter_map(|pair| pair.into_string().ok());
    let pairs = texts.filter_map(|pair| {
        pair.split_once('=')
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
    });
    pairs
        .filter(|(name, _)| name.starts_with("MAINSTAY_"))
        .map(|(name, value)| (name, Ok(value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_listens_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let own = Process::own().expect("runs");
        assert_eq!(
            holder(listener.local_addr().expect("tells")),
            format!("{} (process {})", own.name, own.id)
        );
    }
}
