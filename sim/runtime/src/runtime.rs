//! The [`Runtime`] trait on madsim: what a simulated node sees of the world.
//!
//! Channels are tokio's, which need no runtime. The watch channel is the exception: tokio's picks its wake-up order
//! with a generator that is global to the process, so [`crate::watch`] replaces it. Blocking work runs inline,
//! since there is only one thread.

use std::any::type_name;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use mainstay_base::Timestamp;
use mainstay_runtime::{AsyncRuntime, OptionalSend, Runtime, supervised};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};

use crate::tasks::Task;
use crate::{Elapsed, Listener, SimInstant, Sleep, Stream, Timeout, delays, log_stall, world};

/// How often a waiting operation checks whether its disk still hangs.
const HUNG_DISK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The runtime of simulated nodes.
#[derive(Debug)]
pub struct SimRuntime;

/// Random numbers out of the run's seed.
pub struct Rng(madsim::rand::GlobalRng);

impl rand::TryRng for Rng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(rand08::RngCore::next_u32(&mut self.0))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(rand08::RngCore::next_u64(&mut self.0))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        rand08::RngCore::fill_bytes(&mut self.0, bytes);
        Ok(())
    }
}

impl AsyncRuntime for SimRuntime {
    type JoinError = madsim::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = madsim::task::JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = Rng;
    type Mpsc = TokioMpsc;
    type Watch = crate::watch::SimWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        madsim::task::spawn(Task::new(type_name::<T>(), Box::pin(future)))
    }

    fn sleep(span: Duration) -> Sleep {
        Sleep::of(span)
    }

    fn sleep_until(deadline: SimInstant) -> Sleep {
        Sleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(span: Duration, future: F) -> Timeout<F> {
        Timeout {
            future,
            sleep: Sleep::of(span),
        }
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: SimInstant,
        future: F,
    ) -> Timeout<F> {
        Timeout {
            future,
            sleep: Sleep::until(deadline),
        }
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Rng {
        Rng(madsim::rand::thread_rng())
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        madsim::runtime::Runtime::new().block_on(future)
    }

    async fn spawn_blocking<F, T>(operation: F) -> Result<T, io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Ok(delays::run_blocking(operation).await)
    }
}

impl Runtime for SimRuntime {
    type Stream = Stream;
    type Listener = Listener;

    async fn bind(address: SocketAddr) -> io::Result<Listener> {
        Listener::bind(address)
    }

    fn local_address(listener: &Listener) -> io::Result<SocketAddr> {
        Ok(listener.local_address())
    }

    async fn accept(listener: &mut Listener) -> io::Result<(Stream, SocketAddr)> {
        listener.accept().await
    }

    async fn connect(address: SocketAddr) -> io::Result<Stream> {
        Stream::connect(address).await
    }

    fn wall_clock() -> Timestamp {
        world::wall_clock()
    }

    fn random() -> u128 {
        madsim::rand::random()
    }

    /// Half of the drawn latency passes before the operation and half after it. So a crash may come when the work is
    /// done and the caller does not know it yet.
    async fn disk<T, F>(operation: F) -> T
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let delay = world::disk_delay();
        Sleep::exact(delay / 2).await;

        while world::is_disk_hung() || log_stall::holds_back::<F>() {
            Sleep::exact(HUNG_DISK_POLL_INTERVAL).await;
        }

        let result = delays::run_blocking(operation).await;
        Sleep::exact(delay / 2).await;
        result
    }

    /// The same as the trait's own, but the task keeps the name of its type, which supervision would hide from the
    /// delays.
    fn spawn_joinable<T: Send + 'static>(
        name: &'static str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Self::JoinHandle<T> {
        let type_name = std::any::type_name_of_val(&task);
        let task = supervised::<Self, T>(name, Box::pin(task));
        madsim::task::spawn(Task::new(type_name, Box::pin(task)))
    }

    fn fatal(reason: &str) -> ! {
        world::fatal(reason)
    }
}
