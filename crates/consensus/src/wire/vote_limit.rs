//! openraft's runtime: the node's own, but with longer timeouts for votes and heartbeats, and supervised tasks.
//!
//! openraft gives up a vote after its shortest election timeout, and a voter answers only when its vote is on the disk.
//! That timeout is some hundred milliseconds here. If a disk needs as long for a sync, no vote ever arrives in time,
//! and no group gets a leader. openraft has no setting for this limit alone, and the timeout must stay short because it
//! is also the leader's lease. So openraft is configured with a duration that nothing else uses ([`VOTE_MARKER`]), and this
//! runtime replaces a timeout of exactly that length by [`VOTE_TIMEOUT`].
//!
//! Likewise it gives up a heartbeat after the interval between two, so no read would be confirmed over a longer round
//! trip ([`HEARTBEAT_MARKER`]).

use std::future::Future;
use std::io;
use std::time::Duration;

use mainstay_base::Knob;
use mainstay_runtime::{AsyncRuntime, OptionalSend, Runtime};

/// What openraft takes for its shortest election timeout. Since its ticks are off, it uses it only as the limit of
/// votes and hand-overs.
pub(crate) const VOTE_MARKER: Duration = Duration::from_millis(397);
/// The timeout of a request for a vote: a voter may have to wait for a sync that is under way, for another vote, and then for this
/// one.
pub(crate) const VOTE_TIMEOUT: Knob<Duration> = Knob::new(
    "consensus wire vote limit: vote within",
    Duration::from_secs(6),
    &[Duration::from_secs(7)],
);

/// What openraft takes for its heartbeat interval. Since its ticks are off, it uses it only as a time limit.
pub(crate) const HEARTBEAT_MARKER: Duration = Duration::from_millis(199);
/// The timeout of a heartbeat. The next one to that peer waits for it, and must come before the peer's election timeout.
const HEARTBEAT_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus wire vote limit: heartbeat within",
    Duration::from_millis(700),
);

const _: () = assert!(
    VOTE_MARKER.as_millis() < VOTE_TIMEOUT.production().as_millis(),
    "votes would get less time, not more"
);

/// The runtime `R`, with the two marker durations replaced by the real timeouts.
#[derive(Debug)]
pub(crate) struct LongVotes<R>(R);

impl<Rt: Runtime> AsyncRuntime for LongVotes<Rt> {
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
        let limit = match duration {
            VOTE_MARKER => VOTE_TIMEOUT.get(),
            HEARTBEAT_MARKER => HEARTBEAT_TIMEOUT.get(),
            other => other,
        };
        Rt::timeout(limit, future)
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

    use super::LongVotes;

    /// Tells this test that it is the process that is to end.
    const CHILD: &str = "MAINSTAY_TEST_RAFT_PANIC";

    #[test]
    fn a_panic_in_a_raft_task_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            return TokioRuntime::new(1).block_on(async {
                drop(LongVotes::<TokioRuntime>::spawn(async {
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
