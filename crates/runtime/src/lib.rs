//! The trait through which a node uses the outside: time, network, disk waits, randomness and tasks.
//!
//! One implementation runs on tokio, another in the simulator, and the node's code does not know which. The trait
//! extends openraft's `AsyncRuntime` (spawn, sleep, channels, locks). Each implementation has an `Instant` type of its
//! own, so that simulated clocks can drift.

pub mod http_client;
mod join_all;
mod quota;
mod replayed;
mod select;
mod supervision;
mod yields;

pub use join_all::{join_all, try_join_all};
pub use openraft_rt::{AsyncRuntime, Instant, OptionalSend, Select2};
pub use quota::{Quota, Reservation};
pub use replayed::PrefixedStream;
pub use select::{Selecting, select2};
pub use supervision::{panic_message, supervised};
pub use yields::YieldPolicy;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use mainstay_base::{Certificate, Timestamp};
use tokio::io::{AsyncRead, AsyncWrite};

/// What the host gives to a node.
pub trait Runtime: AsyncRuntime<JoinError: Send> + Send + Sync + Sized + 'static {
    /// A connected byte stream.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;
    /// A listening socket.
    type Listener: Send + Sync + 'static;

    /// Listens; port 0 picks a free one.
    fn bind(address: SocketAddr) -> impl Future<Output = io::Result<Self::Listener>> + Send;
    /// Where a listener listens.
    fn local_address(listener: &Self::Listener) -> io::Result<SocketAddr>;
    /// The next connection.
    fn accept(
        listener: &mut Self::Listener,
    ) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;
    /// The socket addresses of `host:port`. A runtime without name resolution accepts only IP addresses.
    fn resolve(address: &str) -> impl Future<Output = io::Result<Vec<SocketAddr>>> + Send {
        let parsed = address.parse().map(|address| vec![address]);
        async move { parsed.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error)) }
    }
    /// Connects, without a timeout of its own.
    fn connect(address: SocketAddr) -> impl Future<Output = io::Result<Self::Stream>> + Send;
    /// The verified client certificate of a stream, if it has one. Known once bytes were read from the stream.
    fn certificate(_: &Self::Stream) -> Option<Arc<Certificate>> {
        None
    }

    /// The wall clock of this node, for what people and other machines read as a date: stamps of proposals, the expiry
    /// of API keys, tokens and certificates, audit events. Rate limits use it too. It may jump, so timeouts use
    /// [`AsyncRuntime::Instant`].
    fn wall_clock() -> Timestamp;
    /// The CPU time that the process has used, if there are real CPUs.
    fn cpu_time() -> Option<std::time::Duration> {
        None
    }

    /// 128 random bits, for seeds and ids. Never used inside apply.
    fn random() -> u128;

    /// Runs something that waits for the disk (an fsync, a flush) on a thread where it may block.
    fn disk<T, F>(operation: F) -> impl Future<Output = T> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static;

    /// The same for an operation that is expected to end within a millisecond, while the node has nothing else to do.
    fn brief_disk<T, F>(operation: F) -> impl Future<Output = T> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Self::disk(operation)
    }

    /// Spawns background work. A panic in it ends the process, with a message that has this name.
    fn spawn_supervised(name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        drop(Self::spawn_joinable(name, task));
    }

    /// As [`Runtime::spawn_supervised`], for a task whose result is awaited.
    fn spawn_joinable<T: Send + 'static>(
        name: &'static str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Self::JoinHandle<T> {
        Self::spawn(supervised::<Self, T>(name, Box::pin(task)))
    }

    /// Spawns work for one request or connection. A panic fails only that: otherwise a client that retries would end every node.
    fn spawn_for_request<T: Send + 'static>(
        task: impl Future<Output = T> + Send + 'static,
    ) -> Self::JoinHandle<T> {
        Self::spawn(task)
    }

    /// Stops this node at once, because it cannot go on safely (a failed fsync, a corrupt record).
    fn fatal(reason: &str) -> !;
}
