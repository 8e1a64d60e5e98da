//! The first bytes of a connection tell its protocol. After they were read to detect it, this stream replays them for the protocol's handler.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream that first replays the bytes that were already read from it.
pub struct PrefixedStream<T> {
    first: Vec<u8>,
    /// How many bytes of `first` have been replayed.
    replayed: usize,
    rest: T,
}

impl<T> PrefixedStream<T> {
    /// The bytes that were read, and the stream behind them.
    pub fn new(first: Vec<u8>, rest: T) -> Self {
        Self {
            first,
            replayed: 0,
            rest,
        }
    }

    /// The bytes that were already read, whether they have been replayed or not.
    pub fn first(&self) -> &[u8] {
        &self.first
    }

    /// The stream itself.
    pub fn get_ref(&self) -> &T {
        &self.rest
    }
}

impl<T> From<T> for PrefixedStream<T> {
    fn from(rest: T) -> Self {
        Self::new(Vec::new(), rest)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for PrefixedStream<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.replayed < this.first.len() {
            let count = buffer.remaining().min(this.first.len() - this.replayed);
            buffer.put_slice(&this.first[this.replayed..this.replayed + count]);
            this.replayed += count;
            return Poll::Ready(Ok(()));
        }

        Pin::new(&mut this.rest).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for PrefixedStream<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.rest).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.rest).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.rest).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.rest).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.rest.is_write_vectored()
    }
}
