//! A stream that is either plaintext or TLS, with a lazy handshake.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use mainstay_base::Certificate;
use mainstay_runtime::PrefixedStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

use crate::identity::ClientIdentity;
use crate::sniff::{HANDSHAKE, refuse_tls};

/// A connection. With TLS, the handshake happens when it is first read or written.
pub struct Stream<T>(State<T>);

/// A pending handshake or rejection.
pub(crate) type HandshakeFuture<T> = Pin<Box<dyn Future<Output = io::Result<Stream<T>>> + Send>>;

enum State<T> {
    /// Plaintext that needs no more sniffing.
    Plain(T),
    /// Plaintext from this address, not yet sniffed.
    Unsniffed(T, SocketAddr),
    /// Plaintext whose sniffed bytes are replayed.
    Sniffed(Box<PrefixedStream<T>>),
    /// Sniffing, the handshake or a rejection is in progress.
    Opening(HandshakeFuture<T>),
    /// TLS after the handshake, with the peer's identity if it presented a certificate.
    Open(
        Box<TlsStream<PrefixedStream<T>>>,
        Option<Arc<ClientIdentity>>,
    ),
    /// The handshake failed.
    Closed,
}

impl<T> From<T> for Stream<T> {
    fn from(plain: T) -> Self {
        Self(State::Plain(plain))
    }
}

impl<T> Stream<T> {
    /// A plaintext connection. A client that starts a TLS handshake gets a TLS alert.
    pub fn plain(stream: T, from: SocketAddr) -> Self {
        Self(State::Unsniffed(stream, from))
    }

    pub(crate) fn sniffed(stream: PrefixedStream<T>) -> Self {
        Self(State::Sniffed(Box::new(stream)))
    }

    pub(crate) fn opening(opening: HandshakeFuture<T>) -> Self {
        Self(State::Opening(opening))
    }

    pub(crate) fn open(
        stream: TlsStream<PrefixedStream<T>>,
        identity: Option<Arc<ClientIdentity>>,
    ) -> Self {
        Self(State::Open(Box::new(stream), identity))
    }

    /// The peer's certificate, if it presented one. Available after the handshake.
    #[must_use]
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        match &self.0 {
            State::Open(_, identity) => identity
                .as_ref()
                .map(|identity| identity.certificate.clone()),
            _ => None,
        }
    }

    /// The underlying stream, except during or after a failed handshake.
    #[must_use]
    pub fn get_ref(&self) -> Option<&T> {
        match &self.0 {
            State::Plain(stream) | State::Unsniffed(stream, _) => Some(stream),
            State::Sniffed(stream) => Some(stream.get_ref()),
            State::Open(stream, _) => Some(stream.get_ref().0.get_ref()),
            State::Opening(_) | State::Closed => None,
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream<T> {
    /// Completes the handshake, if it is still pending.
    ///
    /// # Errors
    /// On an I/O error, or if either side rejects the other's certificate.
    pub async fn handshake(&mut self) -> io::Result<()> {
        std::future::poll_fn(|context| self.poll_open(context)).await
    }

    /// Drives a pending handshake to its end. It is ready at once in any other state.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let State::Opening(opening) = &mut self.0 {
            match ready!(opening.as_mut().poll(context)) {
                Ok(stream) => *self = stream,
                Err(error) => {
                    self.0 = State::Closed;
                    return Poll::Ready(Err(error));
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Performs the first read of a plaintext connection, and rejects the connection if it begins with a TLS handshake.
    fn poll_first_read(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let State::Unsniffed(stream, _) = &mut self.0 else {
            return closed();
        };

        let filled_before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(context, buffer))?;

        let State::Unsniffed(stream, from) = std::mem::replace(&mut self.0, State::Closed) else {
            return closed();
        };
        if buffer.filled().get(filled_before) != Some(&HANDSHAKE) {
            self.0 = State::Plain(stream);
            return Poll::Ready(Ok(()));
        }

        // The caller must not see the bytes of a TLS handshake. The client gets an alert, and the read fails.
        // `Opening` drives a rejection as it drives a handshake.
        buffer.set_filled(filled_before);
        self.0 = State::Opening(Box::pin(async move { Err(refuse_tls(stream, from).await) }));
        self.poll_open(context)
    }
}

fn closed<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::NotConnected.into()))
}

fn revoked<T>() -> Poll<io::Result<T>> {
    let text = "the client's certificate expired, or its CA is no longer trusted";
    Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, text)))
}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncRead for Stream<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?;
        match &mut self.0 {
            State::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            // Sniffing means looking at the first bytes to tell TLS from plaintext.
            State::Unsniffed(..) => self.poll_first_read(context, buffer),
            // This is plaintext too. The stream first replays the bytes that sniffing has consumed.
            State::Sniffed(stream) => Pin::new(stream.as_mut()).poll_read(context, buffer),
            // This is TLS. A client that presented a certificate is cut off once that is revoked.
            State::Open(stream, identity) => {
                // Register before checking, so that a revocation in between is not missed.
                if let Some(identity) = identity {
                    identity.register_reader(context);
                    if identity.is_revoked() {
                        return revoked();
                    }
                }
                Pin::new(stream.as_mut()).poll_read(context, buffer)
            }
            State::Opening(_) | State::Closed => closed(),
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> AsyncWrite for Stream<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?;
        match &mut self.0 {
            State::Plain(stream) | State::Unsniffed(stream, _) => {
                Pin::new(stream).poll_write(context, bytes)
            }
            State::Sniffed(stream) => Pin::new(stream.as_mut()).poll_write(context, bytes),
            State::Open(_, Some(identity)) if identity.is_revoked() => revoked(),
            State::Open(stream, _) => Pin::new(stream.as_mut()).poll_write(context, bytes),
            State::Opening(_) | State::Closed => closed(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            State::Plain(stream) | State::Unsniffed(stream, _) => {
                Pin::new(stream).poll_flush(context)
            }
            State::Sniffed(stream) => Pin::new(stream.as_mut()).poll_flush(context),
            State::Open(stream, _) => Pin::new(stream.as_mut()).poll_flush(context),
            State::Opening(_) | State::Closed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            State::Plain(stream) | State::Unsniffed(stream, _) => {
                Pin::new(stream).poll_shutdown(context)
            }
            State::Sniffed(stream) => Pin::new(stream.as_mut()).poll_shutdown(context),
            State::Open(stream, _) => Pin::new(stream.as_mut()).poll_shutdown(context),
            State::Opening(_) | State::Closed => Poll::Ready(Ok(())),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?;
        match &mut self.0 {
            State::Plain(stream) | State::Unsniffed(stream, _) => {
                Pin::new(stream).poll_write_vectored(context, slices)
            }
            State::Sniffed(stream) => {
                Pin::new(stream.as_mut()).poll_write_vectored(context, slices)
            }
            State::Open(_, Some(identity)) if identity.is_revoked() => revoked(),
            State::Open(stream, _) => {
                Pin::new(stream.as_mut()).poll_write_vectored(context, slices)
            }
            State::Opening(_) | State::Closed => closed(),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            State::Plain(stream) | State::Unsniffed(stream, _) => stream.is_write_vectored(),
            State::Sniffed(stream) => stream.is_write_vectored(),
            State::Opening(_) | State::Open(..) | State::Closed => true,
        }
    }
}

impl<T> Stream<T> {
    /// The chain that the peer presented, leaf first, whether or not it was verified.
    #[must_use]
    pub fn peer_certificates(&self) -> Vec<crate::CertificateInfo> {
        let State::Open(stream, _) = &self.0 else {
            return Vec::new();
        };
        stream
            .get_ref()
            .1
            .peer_certificates()
            .into_iter()
            .flatten()
            .filter_map(crate::certificate::parse_certificate)
            .collect()
    }
}
