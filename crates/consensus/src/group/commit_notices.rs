//! Followers hear how far the log is committed with the next entries, if those come soon.
//!
//! openraft sends each follower an append without entries as soon as something is committed. That is half of all messages between busy nodes, and
//! nobody waits for it: callers are answered by the leader. So such an append is held back for a moment. The next one says all that it would have
//! said, and its answer counts for both.

use std::pin::pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use mainstay_runtime::{Runtime, Select2, select2};

/// Filters a stream of appends: it drops each commit notice, an append without entries, that another append follows
/// within `delay_max`. Heartbeats and probes look like notices, but are the last of their streams, and so are not
/// held up.
pub(super) fn thinned<R: Runtime, T: Send>(
    appends: impl Stream<Item = T> + Send + Unpin,
    is_notice: fn(&T) -> bool,
    delay_max: Duration,
) -> impl Stream<Item = T> + Send {
    stream::unfold(appends.fuse(), move |mut appends| async move {
        let mut append = appends.next().await?;

        // One timer serves a whole series of notices, so none of them is delayed by more than `delay_max`.
        if is_notice(&append) && !delay_max.is_zero() {
            let mut due = pin!(R::sleep(delay_max));
            while is_notice(&append) {
                let Select2::First(Some(next)) = select2(appends.next(), due.as_mut()).await else {
                    break;
                };
                append = next;
            }
        }

        Some((append, appends))
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use mainstay_runtime_tokio::TokioRuntime;

    use super::*;

    const LONG: Duration = Duration::from_secs(3_600);

    /// Negative numbers are notices.
    fn sent(
        appends: impl Stream<Item = i32> + Send + Unpin,
        delay_max: Duration,
    ) -> impl Stream<Item = i32> {
        thinned::<TokioRuntime, _>(appends, |append| *append < 0, delay_max)
    }

    #[tokio::test]
    async fn entries_overtake_notices_and_the_last_of_a_stream_does_not_wait() {
        let all = |delay_max| {
            sent(stream::iter([1, -1, 2, 3, -2, -3, 4, -4]), delay_max)
                .collect::<Vec<_>>()
                .now_or_never()
        };
        assert_eq!(all(LONG), Some(vec![1, 2, 3, 4, -4]));
        assert_eq!(all(Duration::ZERO), Some(vec![1, -1, 2, 3, -2, -3, 4, -4]));
    }

    #[tokio::test]
    async fn the_newest_notice_is_sent_when_nothing_follows() {
        let idle = || stream::iter([-1, -2]).chain(stream::pending());
        assert_eq!(pin!(sent(idle(), LONG)).next().now_or_never(), None);
        assert_eq!(
            pin!(sent(idle(), Duration::from_millis(5))).next().await,
            Some(-2)
        );
    }
}
