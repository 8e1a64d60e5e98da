//! The TLS mode of a listening port: plaintext, TLS, or both.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use crate::sniff::{self, HANDSHAKE, log_throttled, refuse_plain};
use crate::{Server, Stream, rejection};

/// How long a client may take from the first read or write of its connection to the end of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// What a port accepts.
#[derive(Clone, Default)]
pub enum Port {
    /// Plaintext only.
    #[default]
    Plain,
    /// TLS only.
    Tls(Server),
    /// Either, detected from the first byte.
    Both(Server),
}

impl Port {
    /// Wraps an accepted connection without waiting for the client. The handshake runs on the first read or write.
    pub fn accept<T>(&self, stream: T, from: SocketAddr) -> Stream<T>
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (server, allows_plaintext) = match self {
            Self::Plain => return Stream::plain(stream, from),
            Self::Tls(server) => (server.clone(), false),
            Self::Both(server) => (server.clone(), true),
        };

        Stream::opening(Box::pin(async move {
            let opening = open(server, stream, Some(from), allows_plaintext);
            match timeout(HANDSHAKE_TIMEOUT, opening).await {
                Ok(opened) => opened,
                Err(_) => Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    "the TLS handshake timed out",
                )),
            }
        }))
    }

    /// The TLS server, unless the port is plaintext only.
    #[must_use]
    pub fn server(&self) -> Option<&Server> {
        match self {
            Self::Plain => None,
            Self::Tls(server) | Self::Both(server) => Some(server),
        }
    }
}

/// Sniffs the protocol of a connection, then performs the handshake, passes plaintext on, or rejects it. Failures are
/// logged only if the client's address `from` is known.
pub(crate) async fn open<T>(
    server: Server,
    stream: T,
    from: Option<SocketAddr>,
    allows_plaintext: bool,
) -> io::Result<Stream<T>>
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let sniffed = sniff::read_prefix(stream).await?;
    match sniffed.first().first() {
        None => Err(io::ErrorKind::UnexpectedEof.into()),
        Some(&HANDSHAKE) => {
            let accepted = server.handshake(sniffed).await;
            // Protocol errors are worth a log line; a connection that merely broke is not.
            if let (Err(error), Some(from)) = (&accepted, from)
                && error.kind() == io::ErrorKind::InvalidData
            {
                log_throttled(
                    from.ip(),
                    &format!(
                        "failed the TLS handshake: {}",
                        rejection::of_handshake(error)
                    ),
                );
            }
            accepted
        }
        Some(_) if allows_plaintext => Ok(Stream::sniffed(sniffed)),
        Some(_) => Err(refuse_plain(sniffed, from).await),
    }
}
