//! The admin socket: a Unix socket in the data directory, for operators on the node's own machine. The first API key is
//! created through it, and a lost one replaced.
//!
//! Callers are authenticated by their peer credentials. Only the server's user and root are accepted; both can read the
//! data anyway, so each is a cluster admin.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::future::Future;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use mainstay_access::{Caller, CallerKind};
use mainstay_node_tokio::Router;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tonic::body::Body;

use super::ops;
use super::signals::stop_requested;
use crate::client::socket::{METRICS, NAME, with_short_path};

const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long open calls may go on when the server stops.
const DRAIN: Duration = Duration::from_secs(1);
const ROOT: u32 = 0;

/// The socket while it is served. It goes when this is dropped.
pub struct AdminSocket(Option<PathBuf>);

impl AdminSocket {
    /// Serves the socket of a data directory until `stop` is true. The directory is this process's own, so a socket
    /// that is there already was left by one that was killed. A server runs without a socket where there can be none,
    /// as on some shared file systems.
    pub fn serve(directory: &Path, router: Router, stop: watch::Receiver<bool>) -> Self {
        let path = directory.join(NAME);
        match listen(directory) {
            Ok(listener) => {
                tracing::info!(path = %path.display(), "the admin socket is ready; local operators need no API key there");
                TokioRuntime::spawn_supervised("admin socket", accept_all(listener, router, stop));
                Self(Some(path))
            }
            Err(error) => {
                tracing::warn!(
                    path = %path.display(),
                    %error,
                    "the admin socket cannot be created; local operators need an API key, or a data directory that can hold a socket"
                );
                Self(None)
            }
        }
    }
}

impl Drop for AdminSocket {
    fn drop(&mut self) {
        // If it stays, the next start replaces it.
        let _ = self.0.take().map(fs::remove_file);
    }
}

fn listen(directory: &Path) -> io::Result<UnixListener> {
    let path = directory.join(NAME);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = with_short_path(directory, |short| UnixListener::bind(short))?;
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn accept_all(listener: UnixListener, router: Router, stop: watch::Receiver<bool>) {
    let accept = async {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            match authenticate(&stream) {
                Ok(caller) => drop(TokioRuntime::spawn_for_request(serve_connection(
                    stream,
                    router.clone(),
                    caller,
                    stop_requested(stop.clone()),
                ))),
                Err(reason) => {
                    tracing::warn!("a connection to the admin socket was closed: {reason}")
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = stop_requested(stop.clone()) => {}
        () = accept => {}
    }
}

/// Authenticates the peer by its user id. The socket's permissions already keep others out, but some systems ignore
/// them.
fn authenticate(stream: &UnixStream) -> Result<Arc<Caller>, String> {
    let user = stream
        .peer_cred()
        .map_err(|error| format!("its user cannot be determined: {error}"))?
        .uid();
    if user != ROOT && user != rustix::process::geteuid().as_raw() {
        return Err(format!("user {user} neither runs this server nor is root"));
    }
    Ok(Arc::new(Caller::admin(CallerKind::Local, name(user))))
}

/// A user's name, or the user id if it has none.
pub fn name(user: u32) -> String {
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    name_of(user, &users).unwrap_or_else(|| user.to_string())
}

/// The name of a user by the system's list, which not every container has.
fn name_of(user: u32, users: &str) -> Option<String> {
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let (name, number) = (fields.next()?, fields.nth(1)?);
        (number.parse() == Ok(user)).then(|| name.to_owned())
    })
}

async fn serve_connection(
    stream: UnixStream,
    router: Router,
    caller: Arc<Caller>,
    stop: impl Future<Output = ()>,
) {
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        let router = router.clone();
        request.extensions_mut().insert(caller.clone());
        async move {
            if request.uri().path() == METRICS {
                return Ok(metrics().await);
            }
            Ok::<_, Infallible>(router.handle(request.map(Body::new)).await)
        }
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let connection = builder
        .timer(TokioTimer::new())
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    tokio::select! {
        biased;
        () = stop => {
            connection.as_mut().graceful_shutdown();
            let _ = tokio::time::timeout(DRAIN, connection).await;
        }
        // A broken connection is its client's affair.
        _ = connection.as_mut() => {}
    }
}

/// For `doctor`, which has no key for the port of metrics.
async fn metrics() -> hyper::Response<Body> {
    let page = ops::metrics().await;
    let status = if page.is_some() {
        hyper::StatusCode::OK
    } else {
        hyper::StatusCode::NOT_FOUND
    };
    let mut response = hyper::Response::new(Body::new(page.unwrap_or_default()));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::socket::connect;

    #[test]
    fn a_user_has_a_name() {
        let users = "root:x:0:0:root:/root:/bin/sh\n# nobody\nann:x:1000:1000::/home/ann:/bin/sh\n";
        assert_eq!(name_of(1000, users).as_deref(), Some("ann"));
        assert_eq!(name_of(7, users), None);
    }

    #[tokio::test]
    async fn a_socket_is_found_below_any_path_and_replaced() {
        let parent = tempfile::tempdir().expect("a directory");
        for name in ["short".to_owned(), "long".repeat(40)] {
            let directory = parent.path().join(name);
            fs::create_dir(&directory).expect("a directory");
            drop(listen(&directory).expect("listens"));
            assert!(
                connect(&directory).await.is_err(),
                "nobody serves what was left behind"
            );
            let listener = listen(&directory).expect("listens again");
            let client = connect(&directory).await.expect("connects");
            let (server, _) = listener.accept().await.expect("accepts");
            let mode = fs::metadata(directory.join(NAME))
                .expect("is there")
                .permissions()
                .mode();
            assert_eq!(mode & 0o777, 0o600);
            let caller = authenticate(&server).expect("this user runs the server");
            assert_eq!(
                (caller.kind, caller.name.is_empty()),
                (CallerKind::Local, false)
            );
            drop(client);
        }
    }
}
