//! Write coalescing for clients' connections, as `TCP_CORK` does it.
//!
//! The HTTP/2 library flushes after each message, and once more for its trailers. Here its writes are buffered and its flushes ignored. The
//! socket gets the buffer when the connection has nothing more to do, and the calls that were about to answer have had their turn.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_runtime::YieldPolicy;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A write that finds so many bytes in the buffer waits until the socket has taken them.
const BUFFER_BYTES: Knob<usize> =
    Knob::new("frontend: bytes of a socket write", 64 << 10, &[1, 700]);
/// An empty buffer keeps this much memory at most.
const KEPT_BYTES: Knob<usize> = Knob::new(
    "frontend: bytes that an empty write buffer keeps",
    16 << 10,
    &[64],
);

/// A stream that is flushed only by [`CorkedStream::drive`] and at its shutdown. Clones are handles of the same one.
pub(crate) struct CorkedStream<S>(Arc<Mutex<WriteBuffer<S>>>);

struct WriteBuffer<S> {
    stream: S,
    buffer: Vec<u8>,
    /// How many bytes of the buffer the stream has taken.
    written: usize,
}

impl<S> Clone for CorkedStream<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: AsyncWrite + Unpin> CorkedStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self(Arc::new(Mutex::new(WriteBuffer {
            stream,
            buffer: Vec::new(),
            written: 0,
        })))
    }

    /// Runs the connection that writes to this stream, until it ends or the stream fails. Cancel-safe.
    pub(crate) async fn drive(&self, mut connection: Pin<&mut impl Future>) {
        let mut policy = YieldPolicy::default();
        // The buffer's length when this task last yielded, until the next attempt to write.
        let mut bytes_at_yield = None;

        poll_fn(|context| {
            let has_ended = connection.as_mut().poll(context).is_ready();
            let mut buffered = lock(&self.0);

            if !buffered.buffer.is_empty() {
                // Yield once before the write, so that calls which are about to answer can share it.
                if !has_ended && bytes_at_yield.is_none() && policy.should_yield() {
                    bytes_at_yield = Some(buffered.buffer.len());
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }

                let has_yield_paid = bytes_at_yield
                    .take()
                    .is_some_and(|bytes| buffered.buffer.len() > bytes);
                policy.record(has_yield_paid);

                if let Poll::Ready(Err(_)) = buffered.poll_drain(context) {
                    return Poll::Ready(());
                }
            }

            if has_ended {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

impl<S: AsyncWrite + Unpin> WriteBuffer<S> {
    /// Writes the whole buffer to the stream, flushes that, and empties the buffer.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            let unwritten = &self.buffer[self.written..];
            match ready!(Pin::new(&mut self.stream).poll_write(context, unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }

        // TLS has a buffer of its own. Ours stays until that is empty, so that the flush is repeated.
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;

        self.written = 0;
        self.buffer.clear();
        if self.buffer.capacity() > KEPT_BYTES.get() {
            self.buffer = Vec::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CorkedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        read: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).stream).poll_read(context, read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CorkedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = lock(&self.0);
        if buffered.buffer.len() >= BUFFER_BYTES.get() {
            ready!(buffered.poll_drain(context))?;
        }

        // A large answer comes as many frames. The buffer gets its full size at once, since each doubling would copy it.
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let length = buffered.buffer.len();
        if length + bytes > KEPT_BYTES.get().max(buffered.buffer.capacity()) {
            let capacity = BUFFER_BYTES.get() + bytes;
            buffered.buffer.reserve_exact(capacity - length);
        }

        for slice in slices {
            buffered.buffer.extend_from_slice(slice);
        }
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Does nothing: [`CorkedStream::drive`] decides when the buffer is written.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = lock(&self.0);
        ready!(buffered.poll_drain(context))?;
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;

    use futures_util::FutureExt;
    use mainstay_runtime::select2;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, duplex};

    use super::*;

    #[tokio::test]
    async fn flushed_writes_reach_the_socket_together_when_the_connection_waits() {
        let (mut client, server) = duplex(1024);
        // As TLS, which sends nothing without a flush.
        let corked = CorkedStream::new(BufWriter::new(server));
        let mut stream = corked.clone();
        let mut read = [0; 99];
        let connection = pin!(async {
            for part in ["message", "trailers"] {
                stream.write_all(part.as_bytes()).await.unwrap();
                stream.flush().await.unwrap();
            }
            pending::<()>().await;
        });
        let mut driven = pin!(corked.drive(connection));
        assert!(driven.as_mut().now_or_never().is_none());
        assert!(
            client.read(&mut read).now_or_never().is_none(),
            "other calls have their turn first"
        );
        select2(driven, client.read(&mut read)).await;
        assert!(read.starts_with(b"messagetrailers"));
    }

    #[tokio::test]
    async fn a_slow_client_gets_everything_and_fills_no_memory() {
        let (mut client, server) = duplex(100);
        let corked = CorkedStream::new(server);
        let (mut stream, sent) = (
            corked.clone(),
            (0..300_000).map(|at| (at % 251) as u8).collect::<Vec<_>>(),
        );
        let connection = pin!(async {
            for piece in sent.chunks(1_000) {
                stream.write_all(piece).await.unwrap();
                assert!(lock(&corked.0).buffer.len() < BUFFER_BYTES.get() + piece.len());
            }
            stream.shutdown().await.unwrap();
        });
        let mut read = Vec::new();
        let ((), ended) = tokio::join!(corked.drive(connection), client.read_to_end(&mut read));
        assert!(ended.is_ok() && read == sent);
    }

    #[tokio::test]
    async fn frames_of_a_large_answer_are_copied_once() {
        let (_client, server) = duplex(100);
        let corked = CorkedStream::new(server);
        let mut stream = corked.clone();
        let frame = vec![7; 9 + (16 << 10)];

        let mut capacities = Vec::new();
        for _ in 0..4 {
            stream.write_all(&frame).await.unwrap();
            capacities.push(lock(&corked.0).buffer.capacity());
        }

        assert_eq!(capacities, [BUFFER_BYTES.get() + frame.len(); 4]);
    }

    #[tokio::test]
    async fn a_connection_ends_with_its_socket() {
        let (client, server) = duplex(100);
        drop(client);
        let corked = CorkedStream::new(server);
        let mut stream = corked.clone();
        corked
            .drive(pin!(async {
                stream.write_all(b"lost").then(|_| pending::<()>()).await
            }))
            .await;
        assert_eq!(lock(&corked.0).buffer, b"lost");
    }
}
