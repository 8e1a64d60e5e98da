//! The path of a data directory's admin socket, and how a client connects to it.

use std::io;
use std::path::Path;

use tokio::net::UnixStream;

/// The socket's name in the data directory.
pub const NAME: &str = "admin.sock";
/// The HTTP path at which the socket serves the metrics, beside gRPC.
pub const METRICS: &str = "/metrics";
/// The longest socket path that is used as it is. Kernels take only a few bytes more.
const PATH_MAX_BYTES: usize = 100;

/// Connects to the server that keeps its data in a directory of this machine.
pub async fn connect(directory: &Path) -> io::Result<UnixStream> {
    let stream = with_short_path(directory, |short| {
        std::os::unix::net::UnixStream::connect(short)
    })?;
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

/// Calls `use_path` with the socket's path, or with a shorter path to the same file if that is too long for the kernel.
pub fn with_short_path<T>(
    directory: &Path,
    use_path: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let path = directory.join(NAME);
    if path.as_os_str().len() <= PATH_MAX_BYTES {
        return use_path(&path);
    }

    mainstay_platform::with_short_path(directory, |short| use_path(&short.join(NAME)))
}
