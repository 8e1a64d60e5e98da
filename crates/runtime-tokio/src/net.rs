//! TCP sockets for a server: without Nagle's delay, and with a port that is free again at once after a restart.
//! `accept` waits when the process has no file descriptors left, and the number of connections can be limited. A listener may speak TLS;
//! then the handshake takes place when the stream is first read.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use mainstay_base::Certificate;
use mainstay_tls::Port;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many connections the kernel queues until they are accepted.
const BACKLOG: u32 = 1024;
/// The wait after an accept that failed because file descriptors or memory were short.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const REFUSED_MESSAGE: &str =
    "a connection is refused, since the limit of open files is reached; raise it with ulimit -n";

/// A listening socket.
pub struct Listener {
    socket: TcpListener,
    /// Whether clients must speak TLS.
    port: Port,
    limit: Option<ConnectionLimit>,
}

/// Bounds the open connections of a listener.
struct ConnectionLimit {
    /// One permit for each connection that may still be opened.
    permits: Arc<Semaphore>,
    max_connections: usize,
}

/// A connection. If its listener is bounded, it counts towards the limit until it is dropped.
pub struct Stream {
    stream: mainstay_tls::Stream<TcpStream>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// An address that is bound and does not listen yet. Clients are refused, and so try another server.
pub struct BoundSocket(TcpSocket);

impl BoundSocket {
    /// Binds an address.
    ///
    /// # Errors
    /// If the address cannot be used, above all because another process listens there.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        }?;

        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(Self(socket))
    }

    /// Returns the bound address, with the port that the system chose for port 0.
    ///
    /// # Errors
    /// If the system does not answer.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Begins to listen. Connections queue up until they are accepted. Must run inside the runtime.
    ///
    /// # Errors
    /// If another process has begun to listen at the address meanwhile.
    pub fn listen(self) -> io::Result<Listener> {
        Ok(Listener {
            socket: self.0.listen(BACKLOG)?,
            port: Port::Plain,
            limit: None,
        })
    }
}

impl Listener {
    /// Listens at once; connections queue up until they are accepted. Must run inside the runtime.
    ///
    /// # Errors
    /// If the address cannot be used, above all because another process listens there.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        BoundSocket::bind(address)?.listen()
    }

    /// Limits how many connections are open at a time. Further ones are closed at once, so that their clients retry,
    /// here or at another server.
    #[must_use]
    pub fn bounded(self, connections: usize) -> Self {
        let max_connections = connections.min(Semaphore::MAX_PERMITS);
        let limit = ConnectionLimit {
            permits: Arc::new(Semaphore::new(max_connections)),
            max_connections,
        };

        Self {
            limit: Some(limit),
            ..self
        }
    }

    /// Sets whether, and how, future connections must speak TLS.
    #[must_use]
    pub fn expecting(self, port: Port) -> Self {
        Self { port, ..self }
    }

    /// Returns the address that it listens at.
    ///
    /// # Errors
    /// If the system does not answer.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Waits for the next connection that is within the limit. It retries after every error.
    pub(crate) async fn accept(&mut self) -> (Stream, SocketAddr) {
        loop {
            let (socket, peer) = match self.socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) if concerns_one_peer(&error) => continue,
                Err(_) => {
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            let mut permit = None;
            if let Some(limit) = &self.limit {
                permit = limit.permits.clone().try_acquire_owned().ok();
                if permit.is_none() {
                    let connections = limit.max_connections;
                    tracing::warn!(component = "network", connections, "{REFUSED_MESSAGE}");
                    continue;
                }
            }

            // This fails on a socket that is already reset; the first read will report that.
            let _ = socket.set_nodelay(true);

            let stream = Stream {
                stream: self.port.accept(socket, peer),
                _permit: permit,
            };
            return (stream, peer);
        }
    }
}

/// Whether an error of `accept` says nothing about the listener, so that it can be retried at once.
fn concerns_one_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
    )
}

impl Stream {
    /// Wraps an outgoing connection, which counts towards no limit.
    pub(crate) fn new(stream: mainstay_tls::Stream<TcpStream>) -> Self {
        Self {
            stream,
            _permit: None,
        }
    }

    /// Returns the peer's certificate, if it has presented one.
    pub(crate) fn certificate(&self) -> Option<Arc<Certificate>> {
        self.stream.certificate()
    }

    /// Returns the underlying socket, or `None` during the TLS handshake.
    #[must_use]
    pub fn socket(&self) -> Option<&TcpStream> {
        self.stream.get_ref()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
