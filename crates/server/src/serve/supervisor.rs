//! Status notifications for a service manager. systemd names a socket in `NOTIFY_SOCKET`, and takes `NAME=VALUE` lines
//! there; see sd_notify(3).

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;

use mainstay_platform::socket_address;

const SOCKET: &str = "NOTIFY_SOCKET";

/// The connection to the service manager that started the server, if it wants notifications.
#[derive(Debug)]
pub struct Supervisor(Option<UnixDatagram>);

impl Supervisor {
    /// Connects to the socket that the environment names. If that fails, the server runs without notifications.
    pub fn of_process() -> Self {
        let name = std::env::var_os(SOCKET).filter(|name| !name.is_empty());
        let connected = name.map(|name| connect(&name)).transpose();

        Self(connected.unwrap_or_else(|error| {
            tracing::warn!(%error, "{SOCKET} cannot be used, so whoever started this server does not hear when it is ready");
            None
        }))
    }

    /// Reports that startup is complete. `systemctl status` shows `status` to the operator.
    pub fn ready(&self, status: &str) {
        self.notify(&format!("READY=1\nSTATUS={status}"));
    }

    /// Reports that the server has begun to stop.
    pub fn stopping(&self) {
        self.notify("STOPPING=1\nSTATUS=stops");
    }

    fn notify(&self, text: &str) {
        if let Some(socket) = &self.0 {
            // A lost notification is no reason to stop the server.
            let _ = socket.send(text.as_bytes());
        }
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
