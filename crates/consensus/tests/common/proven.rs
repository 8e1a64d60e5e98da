//! A runtime whose streams show certificates, as with TLS: every node that uses [`As`] with a number shows that of the node with this number.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use mainstay_base::certificate::uri_of_node;
use mainstay_base::{Certificate, Timestamp};
use mainstay_runtime::{AsyncRuntime, OptionalSend, Runtime};
use mainstay_runtime_tokio::{Listener, Stream, TokioRuntime as Inner};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

#[derive(Debug)]
pub struct As<const NODE: u8>(Inner);

/// The certificate of a node. Its key is its number.
pub fn certificate(node: u8) -> Certificate {
    Certificate {
        uris: vec![uri_of_node(&format!("node-{node}"))],
        fingerprint: [node; 32],
        ..Certificate::default()
    }
}

/// A connection that begins with a byte from each side: whose certificate it shows.
pub struct Proven(Stream, Arc<Certificate>);

async fn shake(mut stream: Stream, me: u8) -> io::Result<Proven> {
    stream.write_all(&[me]).await?;
    let other = stream.read_u8().await?;
    Ok(Proven(stream, Arc::new(certificate(other))))
}

impl AsyncRead for Proven {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, to)
    }
}

impl AsyncWrite for Proven {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

impl<const NODE: u8> Runtime for As<NODE> {
    type Stream = Proven;
    type Listener = Listener;

    async fn bind(address: SocketAddr) -> io::Result<Listener> {
        Inner::bind(address).await
    }

    fn local_address(listener: &Listener) -> io::Result<SocketAddr> {
        Inner::local_address(listener)
    }

    async fn accept(listener: &mut Listener) -> io::Result<(Proven, SocketAddr)> {
        let (stream, from) = Inner::accept(listener).await?;
        Ok((shake(stream, NODE).await?, from))
    }

    async fn connect(address: SocketAddr) -> io::Result<Proven> {
        shake(Inner::connect(address).await?, NODE).await
    }

    fn certificate(stream: &Proven) -> Option<Arc<Certificate>> {
        Some(stream.1.clone())
    }

    fn wall_clock() -> Timestamp {
        Inner::wall_clock()
    }

    fn random() -> u128 {
        Inner::random()
    }

    async fn disk<T, F>(operation: F) -> T
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Inner::disk(operation).await
    }

    fn fatal(reason: &str) -> ! {
        Inner::fatal(reason)
    }
}

impl<const NODE: u8> AsyncRuntime for As<NODE> {
    type JoinError = <Inner as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Inner as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Inner as AsyncRuntime>::Sleep;
    type Instant = <Inner as AsyncRuntime>::Instant;
    type TimeoutError = <Inner as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Inner as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Inner as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Inner as AsyncRuntime>::Mpsc;
    type Watch = <Inner as AsyncRuntime>::Watch;
    type Oneshot = <Inner as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Inner as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        Inner::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Inner::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Inner::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Inner::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Inner::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        Inner::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Inner::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Inner::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
