//! What started the server may want to hear how far it is. systemd names a socket in `NOTIFY_SOCKET` for that, and
//! takes a line for each thing; see sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const SOCKET: &str = "NOTIFY_SOCKET";

/// Whoever started the server, if it listens.
#[derive(Debug)]
pub struct Supervisor(Option<UnixDatagram>);

impl Supervisor {
    /// The one that this process's environment names. One that cannot be reached is as good as none: the server serves
    /// all the same.
    pub fn of_process() -> Self {
        let name = std::env::var_os(SOCKET).filter(|name| !name.is_empty());
        let connected = name.map(|name| connect(&name)).transpose();
        Self(connected.unwrap_or_else(|error| {
            tracing::warn!(%error, "{SOCKET} cannot be used, so whoever started this server does not hear when it is ready");
            None
        }))
    }

    /// Whoever waits for the server may go on. The status is a line for people, as `systemctl status` shows it.
    pub fn ready(&self, status: &str) {
        self.tell(&format!("READY=1\nSTATUS={status}"));
    }

    /// The server has begun to stop.
    pub fn stopping(&self) {
        self.tell("STOPPING=1\nSTATUS=stops");
    }

    fn tell(&self, text: &str) {
        // Nobody is harmed if it is not heard.
        let _ = self.0.as_ref().map(|socket| socket.send(text.as_bytes()));
    }
}

fn connect(name: &OsStr) -> io::Result<UnixDatagram> {
    let address = match name.as_bytes() {
        // A name of Linux's own, which is no path.
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_hears_each_step_at_a_path_or_a_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("notify");
        let name = format!("mainstay-test-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).expect("a name");
        let sockets = [
            (path.clone().into_os_string(), UnixDatagram::bind(&path).expect("binds")),
            (format!("@{name}").into(), UnixDatagram::bind_addr(&abstract_name).expect("binds")),
        ];
        for (name, socket) in sockets {
            let supervisor = Supervisor(Some(connect(&name).expect("connects")));
            supervisor.ready("serves");
            supervisor.stopping();
            let mut heard = [0; 100];
            let length = socket.recv(&mut heard).expect("hears");
            assert_eq!(&heard[..length], b"READY=1\nSTATUS=serves");
            let length = socket.recv(&mut heard).expect("hears");
            assert!(heard[..length].starts_with(b"STOPPING=1\n"));
        }
        assert!(connect(directory.path().join("nobody").as_os_str()).is_err());
        Supervisor(None).ready("nobody asked");
    }
}
