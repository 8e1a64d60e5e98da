//! What started the server may want to hear how far it is. systemd names a socket in `NOTIFY_SOCKET` for that, and
//! takes a line for each thing; see sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;

use mainstay_platform::socket_address;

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
    let address = socket_address(name)?;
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
        let abstract_name = cfg!(target_os = "linux")
            .then(|| format!("@mainstay-test-{}", std::process::id()).into());
        for name in [directory.path().join("notify").into_os_string()]
            .into_iter()
            .chain(abstract_name)
        {
            let socket =
                UnixDatagram::bind_addr(&socket_address(&name).expect("a name")).expect("binds");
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
