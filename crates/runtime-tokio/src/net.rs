//! TCP sockets for a server: without Nagle's delay, and with a port that is free again at once after a restart.
//! `accept` waits when the process has no file descriptors left, and the number of connections can be limited. A listener may speak TLS;
//! then the stream shakes hands when it is first read.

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

const BACKLOG: u32 = 1024;
/// The wait after an accept that failed because file descriptors or memory were short.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const REFUSED: &str =
    "a connection is refused, since the limit of open files is reached; raise it with ulimit -n";

/// A listening socket.
pub struct Listener {
    socket: TcpListener,
    port: Port,
    /// Places for connections, if they are bounded, and how many there are.
    room: Option<(Arc<Semaphore>, usize)>,
}

/// A connection. It gives its place back when it is dropped.
pub struct Stream {
    stream: mainstay_tls::Stream<TcpStream>,
    _place: Option<OwnedSemaphorePermit>,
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

    /// Where it is bound.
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
            room: None,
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

    /// From now on at most so many connections are open at a time. Further ones are closed at once, so that their
    /// clients try again or elsewhere.
    #[must_use]
    pub fn bounded(self, connections: usize) -> Self {
        let connections = connections.min(Semaphore::MAX_PERMITS);
        Self {
            room: Some((Arc::new(Semaphore::new(connections)), connections)),
            ..self
        }
    }

    /// From now on it expects this of its clients.
    #[must_use]
    pub fn expecting(self, port: Port) -> Self {
        Self { port, ..self }
    }

    /// Where it listens.
    ///
    /// # Errors
    /// If the system does not answer.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    pub(crate) async fn accept(&mut self) -> (Stream, SocketAddr) {
        loop {
            match self.socket.accept().await {
                Ok((socket, peer)) => {
                    let place = match &self.room {
                        None => None,
                        Some((room, connections)) => match room.clone().try_acquire_owned() {
                            Ok(place) => Some(place),
                            Err(_) => {
                                tracing::warn!(component = "network", connections, "{REFUSED}");
                                continue;
                            }
                        },
                    };
                    // It fails on sockets that are already reset; the first read will say so.
                    let _ = socket.set_nodelay(true);
                    return (
                        Stream {
                            stream: self.port.accept(socket, peer),
                            _place: place,
                        },
                        peer,
                    );
                }
                Err(error) if concerns_one_peer(&error) => {}
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

fn concerns_one_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
    )
}

impl Stream {
    /// Without a place of its own.
    pub(crate) fn new(stream: mainstay_tls::Stream<TcpStream>) -> Self {
        Self {
            stream,
            _place: None,
        }
    }

    /// Who is at the other end, if it showed a certificate.
    pub(crate) fn certificate(&self) -> Option<Arc<Certificate>> {
        self.stream.certificate()
    }

    /// The socket, unless hands are being shaken.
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
