//! openraft's runtime: the node's own, but with supervised tasks. A panic in one of them ends the process, where it would
//! otherwise stop one group silently.

use std::future::Future;
use std::io;
use std::time::Duration;

use mainstay_runtime::{AsyncRuntime, OptionalSend, Runtime};

/// The runtime `R`, whose tasks are all supervised.
#[derive(Debug)]
pub(crate) struct Supervised<R>(R);

impl<Rt: Runtime> AsyncRuntime for Supervised<Rt> {
    type JoinError = Rt::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = Rt::JoinHandle<T>;
    type Sleep = Rt::Sleep;
    type Instant = Rt::Instant;
    type TimeoutError = Rt::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Rt::Timeout<R, T>;
    type ThreadLocalRng = Rt::ThreadLocalRng;
    type Mpsc = Rt::Mpsc;
    type Watch = Rt::Watch;
    type Oneshot = Rt::Oneshot;
    type Mutex<T: OptionalSend + 'static> = Rt::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        Rt::spawn_joinable("raft", future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Rt::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Rt::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Rt::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Rt::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        Rt::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Rt::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Rt::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(operation: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Rt::spawn_blocking(operation)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use mainstay_runtime::AsyncRuntime;
    use mainstay_runtime_tokio::TokioRuntime;

    use super::Supervised;

    /// Tells this test that it is the process that is to end.
    const CHILD: &str = "MAINSTAY_TEST_RAFT_PANIC";

    #[test]
    fn a_panic_in_a_raft_task_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            return TokioRuntime::new(1).block_on(async {
                drop(Supervised::<TokioRuntime>::spawn(async {
                    panic!("on purpose")
                }));
                TokioRuntime::sleep(Duration::from_secs(10)).await;
            });
        }
        let mut child = Command::new(std::env::current_exe().expect("has a path"));
        let ended = child
            .args(["--nocapture", "a_panic_in_a_raft_task"])
            .env(CHILD, "1")
            .output()
            .expect("starts");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(
            !ended.status.success() && said.contains("fatal: the task `raft` panicked"),
            "{said}"
        );
    }
}
