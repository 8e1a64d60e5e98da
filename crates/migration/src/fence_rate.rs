//! Measures how fast the source lets task queues be fenced.
//!
//! From 1.31 on Temporal allows a namespace ten such calls a second, divided among its frontends, after a burst of ten
//! seconds' worth. No call tells the limit. But it also counts invalid requests, so the fence can be rehearsed with those.

use std::time::Duration;

use mainstay_base::Knob;
use tonic::Code;

use crate::Migration;

/// How long the accepted calls are counted once the burst is used up.
const WINDOW: Knob<Duration> = Knob::near(
    "migration: measure the fence's rate for",
    Duration::from_secs(3),
);
const RETRY_AFTER: Knob<Duration> = Knob::near(
    "migration: rehearse the fence again after",
    Duration::from_millis(20),
);

impl Migration {
    /// The calls a second to which the source limits the fence. `None` if it accepts one for each of `queues` without a wait.
    pub(crate) async fn measure_fence_rate(&self, queues: u64) -> Option<f64> {
        let probe = self.fence_probe();

        let mut is_limited = false;
        for _ in 0..queues {
            match self.source.call_once(&probe).await {
                Err(error) if error.is(&[Code::ResourceExhausted]) => {
                    is_limited = true;
                    break;
                }
                Err(error) if error.is(&[Code::InvalidArgument]) => {}
                // The source has no fence, or `probe_calls` reports why it cannot be used.
                _ => break,
            }
        }
        if !is_limited {
            return None;
        }

        let started_at = self.host.uptime();
        let mut accepted = 0_u32;
        while self.host.uptime() < started_at + WINDOW.get() {
            match self.source.call_once(&probe).await {
                Err(error) if error.is_transient() => self.host.sleep(RETRY_AFTER.get()).await,
                _ => accepted += 1,
            }
        }

        // If none was accepted, the true rate is even lower.
        let took = self.host.uptime() - started_at;
        Some(f64::from(accepted.max(1)) / took.as_secs_f64())
    }
}
