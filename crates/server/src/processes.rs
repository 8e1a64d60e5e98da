//! Finds the servers among this machine's processes, and what they were started with.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;

pub use mainstay_platform::{Listener, Process, listeners};

/// Environment variables by name. A value that is not UTF-8 is an `Err`.
pub type Variables = BTreeMap<String, Result<String, OsString>>;

/// The usual name of the server's process.
const NAME: &str = "mainstay";

/// Names the process that listens at an address, for an error message.
pub fn holder(address: SocketAddr) -> String {
    let holder = listeners()
        .into_iter()
        .find(|listener| listener.is_in_the_way(address))
        .and_then(|listener| listener.process);

    match holder {
        Some(Process { id, name }) => format!("{name} (process {id})"),
        None => "another program".into(),
    }
}

/// Whether a process is Mainstay. It also recognizes a renamed binary, if this process has the same name.
pub fn is_server(process: &Process) -> bool {
    process.name == NAME || Process::own().is_some_and(|this| this.name == process.name)
}

/// A process's variables whose names begin with `MAINSTAY_`.
pub fn variables(process: &Process) -> Variables {
    let mut variables = Variables::new();
    for entry in process.environment() {
        if let Some((name, value)) = entry.to_str().and_then(|entry| entry.split_once('='))
            && name.starts_with("MAINSTAY_")
        {
            variables.insert(name.to_owned(), Ok(value.to_owned()));
        }
    }
    variables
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
