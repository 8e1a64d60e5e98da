//! The runtime of a real node: tokio's timers, tasks and sockets, the system's clock and randomness.
//!
//! openraft's own tokio adapter does what openraft needs; this crate adds the rest. Waits for the disk run on tokio's
//! blocking threads. That costs about 18 µs for each (10 more than a thread of our own), which is little beside an
//! fsync, and a slow flush never delays a sync.

mod inline_io;
mod net;
mod peers;
mod sleeps;

use std::any::Any;
use std::cell::RefCell;
use std::future::Future;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use mainstay_base::{Certificate, Timestamp};
use mainstay_runtime::{AsyncRuntime, OptionalSend, Runtime, panic_message};
use openraft_rt_tokio::TokioRuntime as Inner;
use tokio::task::{JoinError, JoinHandle};

pub use net::{BoundSocket, Listener, Stream};
pub use peers::{PeerIdentity, set_peer_identity};
pub use sleeps::enable_sleeps_from_environment;

/// How many random numbers one system call fetches. A workflow needs about twenty.
const RANDOM_BATCH_SIZE: usize = 32;

thread_local! {
    /// The rest of this thread's last batch of random numbers.
    static UNUSED_RANDOM: RefCell<Vec<[u8; 16]>> = const { RefCell::new(Vec::new()) };
}

/// A multi-threaded tokio. Also the marker type through which code inside it reaches it.
#[derive(Debug)]
pub struct TokioRuntime(Inner);

impl AsyncRuntime for TokioRuntime {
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
        // tokio's task code is compiled for each type of future. Boxed, that is once for each type of result.
        let future: Pin<Box<dyn Future<Output = T::Output> + Send>> = Box::pin(future);
        Inner::spawn(sleeps::preemptible(future))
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
        // Behind a trait object, so that tokio's scheduler is compiled once for each type of result.
        let future: Pin<Box<dyn Future<Output = T>>> = Box::pin(future);
        self.0.block_on(future)
    }

    async fn spawn_blocking<F, T>(operation: F) -> io::Result<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        blocking(operation).await.map_err(io::Error::other)
    }
}

impl Runtime for TokioRuntime {
    type Stream = Stream;
    type Listener = Listener;

    async fn bind(address: SocketAddr) -> io::Result<Listener> {
        Listener::bind(address)
    }

    fn local_address(listener: &Listener) -> io::Result<SocketAddr> {
        listener.local_address()
    }

    async fn accept(listener: &mut Listener) -> io::Result<(Self::Stream, SocketAddr)> {
        Ok(listener.accept().await)
    }

    async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(tokio::net::lookup_host(address).await?.collect())
    }

    async fn connect(address: SocketAddr) -> io::Result<Self::Stream> {
        peers::connect(address).await
    }

    fn certificate(stream: &Self::Stream) -> Option<Arc<Certificate>> {
        stream.certificate()
    }

    fn wall_clock() -> Timestamp {
        let nanos = match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(since) => i64::try_from(since.as_nanos()).unwrap_or(i64::MAX),
            Err(before) => {
                i64::try_from(before.duration().as_nanos()).map_or(i64::MIN, |nanos| -nanos)
            }
        };
        Timestamp::from_nanos(nanos)
    }

    fn cpu_time() -> Option<Duration> {
        rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime)
            .try_into()
            .ok()
    }

    fn random() -> u128 {
        UNUSED_RANDOM.with_borrow_mut(|unused| {
            loop {
                if let Some(bytes) = unused.pop() {
                    return u128::from_ne_bytes(bytes);
                }

                unused.resize(RANDOM_BATCH_SIZE, [0; 16]);
                if let Err(error) = getrandom::fill(unused.as_flattened_mut()) {
                    Self::fatal(&format!("the system gives no random bytes: {error}"));
                }
            }
        })
    }

    async fn disk<T, F>(operation: F) -> T
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        match blocking(operation).await {
            Ok(result) => result,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime stops, and this task with it.
                Err(_) => std::future::pending().await,
            },
        }
    }

    async fn brief_disk<T, F>(operation: F) -> T
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        match inline_io::Permit::try_acquire() {
            Some(_permit) => operation(),
            None => Self::disk(operation).await,
        }
    }

    /// Aborts the process. Not even destructors may write to the disk any more.
    fn fatal(reason: &str) -> ! {
        // `eprintln!` would panic on a closed pipe or a full disk, and the process would go on.
        let _ = writeln!(io::stderr(), "mainstay: fatal: {reason}");
        std::process::abort()
    }
}

/// Spawns a named thread. A panic in it ends the process, as one in [`Runtime::spawn_supervised`] does.
///
/// # Errors
/// If the system has no thread left.
pub fn spawn_supervised_thread(
    name: &'static str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name(name.into()).spawn(move || {
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            TokioRuntime::fatal(&panic_message(name));
        }
    })
}

/// Runs an operation on a blocking thread. It and its result are boxed, so that tokio's task code is compiled once.
async fn blocking<T: Send + 'static>(
    operation: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let result = spawn_boxed(Box::new(|| Box::new(operation()))).await?;
    match result.downcast() {
        Ok(result) => Ok(*result),
        Err(_) => unreachable!("the result has the type that the operation returns"),
    }
}

/// The part of [`blocking`] that has no type parameters.
fn spawn_boxed(
    operation: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>,
) -> JoinHandle<Box<dyn Any + Send>> {
    tokio::task::spawn_blocking(operation)
}
