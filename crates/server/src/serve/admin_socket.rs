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
use thiserror::Error;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tonic::body::Body;

use super::ops;
use super::signals::stop_requested;
use crate::client::socket::{METRICS, NAME, with_short_path};

/// How long to wait after a failed accept, which would probably fail again at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long open calls may go on when the server stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const ROOT_UID: u32 = 0;

/// Why a connection to the admin socket is closed.
#[derive(Debug, Error)]
enum PeerError {
    #[error("its user cannot be determined: {0}")]
    NoCredentials(#[source] io::Error),
    #[error("user {user} neither runs this server nor is root")]
    OtherUser { user: u32 },
}

/// A guard that removes the socket's file when it is dropped. It is empty if the socket could not be created.
pub struct AdminSocket(Option<PathBuf>);

impl AdminSocket {
    /// Serves the socket of a data directory until `stop` is true. If the socket cannot be created, as on some shared
    /// file systems, this logs a warning and the server runs without it.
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
        if let Some(path) = self.0.take() {
            // If the file stays, the next start replaces it.
            let _ = fs::remove_file(path);
        }
    }
}

/// Binds the socket, for its owner only.
fn listen(directory: &Path) -> io::Result<UnixListener> {
    let path = directory.join(NAME);

    // This process has the directory locked, so an existing socket was left by one that was killed.
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let listener = with_short_path(directory, |short| UnixListener::bind(short))?;
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Accepts connections until `stop`, and serves each in a detached task. Those of other users than the server's and
/// root are closed.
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
fn authenticate(stream: &UnixStream) -> Result<Arc<Caller>, PeerError> {
    let user = stream.peer_cred().map_err(PeerError::NoCredentials)?.uid();
    if user != ROOT_UID && user != rustix::process::geteuid().as_raw() {
        return Err(PeerError::OtherUser { user });
    }

    Ok(Arc::new(Caller::admin(CallerKind::Local, name(user))))
}

/// A user's name, or the user id if it has none.
pub fn name(user: u32) -> String {
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    name_of(user, &users).unwrap_or_else(|| user.to_string())
}

/// Looks up a user id in `users`, which is the text of `/etc/passwd`. Not every container has that file.
fn name_of(user: u32, users: &str) -> Option<String> {
    users.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let number = fields.nth(1)?;
        (number.parse() == Ok(user)).then(|| name.to_owned())
    })
}

/// Serves the gRPC API and the metrics on one connection, with every request made as `caller`.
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
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, connection).await;
        }
        // A broken connection concerns only its client.
        _ = connection.as_mut() => {}
    }
}

/// Answers a request for the metrics. `doctor` reads them here, since it has no API key for the metrics port.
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
