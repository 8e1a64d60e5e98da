//! How long the pause will be, what would lengthen it, and what would not survive it.

use std::time::Duration;

use mainstay_api::time::nanos;
use mainstay_base::Knob;
use mainstay_base::sync::lock;

use crate::run_checks::of_workflow_task;
use crate::runs::Run;
use crate::{Migration, Result};

/// The default timeout of a workflow task, which a stopped worker may have left.
const TASK_TIMEOUT: Knob<Duration> =
    Knob::near("migration: expected task timeout", Duration::from_secs(10));
/// Fewer calls show the source's latency, and not its throughput.
const SAMPLE_CALLS_MIN: u64 = 100;
/// Temporal's default limit for descriptions of worker versions.
const VERSION_READS_PER_SECOND: f64 = 50.0;
const SHORT_TIMEOUTS_MAX: usize = 20;
/// The timeout of a failing workflow task doubles, and SDKs let it run out. From these attempts on it is 20 s, and longer than the final pass waits.
const SLOW_FROM_ATTEMPT: i32 = 5;
const BLOCKS_FROM_ATTEMPT: i32 = 9;

/// The duration of a pass over the open runs, and how many calls it sent to the source.
pub(crate) struct Sample {
    pub(crate) took: Duration,
    pub(crate) calls: u64,
}

impl Migration {
    /// Estimates how long the final pass will take, during which no worker runs, and warns of activities that would
    /// time out meanwhile. `sample` has the duration and the number of calls of an earlier pass over the open runs.
    pub(crate) async fn estimate_pause(&self, sample: Sample) -> Result<()> {
        let closed = self.count(self.recently_closed()).await;
        let report = self.report();
        let queues = if self.predates_queue_configs() {
            0
        } else {
            lock(&self.record).task_queues.len() as u64
        };

        // As if each open run had changed, and needed its description and its history.
        let calls =
            sample.calls.max(2 * report.open_runs) + closed + 5 * report.schedules + 6 * queues;
        let measured = if sample.calls < SAMPLE_CALLS_MIN {
            0.0
        } else {
            sample.took.as_secs_f64() / sample.calls as f64
        };
        let per_call = measured.max(1.0 / f64::from(self.options.rate.get()));

        let versions: usize = {
            let deployments = self.deployments.lock().await;
            deployments.copied.iter().map(|it| it.versions.len()).sum()
        };
        let limited_seconds =
            self.fence_seconds(queues).await + versions as f64 / VERSION_READS_PER_SECOND;
        let waits = self.expected_list_wait().await? + TASK_TIMEOUT.get();
        let seconds = calls as f64 * per_call + limited_seconds + waits.as_secs_f64();
        lock(&self.report).estimated_pause_seconds = Some(seconds);

        for (_, id) in lock(&self.short_timeouts)
            .iter()
            .filter(|(ns, _)| (*ns as f64) < seconds * 1e9)
        {
            let problem = "it has an activity with one attempt, and a timeout below the pause";
            self.warn(
                "workflow",
                id,
                problem,
                "let that end before you stop its worker",
            );
        }
        Ok(())
    }

    /// How long the fence of so many task queues waits for the source's rate limit. Warns if that is long.
    async fn fence_seconds(&self, queues: u64) -> f64 {
        let Some(rate) = self.measure_fence_rate(queues).await else {
            return 0.0;
        };

        // The burst is left out, since the measurement has used it up.
        let seconds = queues as f64 / rate;
        if seconds > TASK_TIMEOUT.get().as_secs_f64() {
            self.warn(
                "call",
                "UpdateTaskQueueConfig",
                &format!(
                    "the source allows about {rate:.1} a second, so fencing {queues} task queues adds {seconds:.0} s to the pause, and to --abort"
                ),
                "raise frontend.globalNamespaceRPS.namespaceReplicationInducingAPIs and frontend.rps.namespaceReplicationInducingAPIs at the source",
            );
        }
        seconds
    }

    /// Reports a run whose workflow task keeps failing, since the final pass must wait for its timeout.
    pub(crate) fn note_failing_task(&self, run: &Run) {
        let attempt = run
            .description
            .pending_workflow_task
            .unwrap_or_default()
            .attempt;
        if attempt >= SLOW_FROM_ATTEMPT && of_workflow_task(run).is_some() {
            let problem = format!(
                "its workflow task keeps failing, and the pause would last until attempt {attempt} times out"
            );
            let remedy = "fix, pause or reset it, or leave it behind with --skip";
            if attempt >= BLOCKS_FROM_ATTEMPT {
                self.block("workflow", &run.id.workflow_id, &problem, remedy);
            } else {
                self.warn("workflow", &run.id.workflow_id, &problem, remedy);
            }
        }
    }

    /// Remembers the shortest timeouts of an open run's activities that have only one attempt, for
    /// [`Self::estimate_pause`].
    pub(crate) fn note_short_timeouts(&self, run: &Run) {
        if !run.is_open() {
            return;
        }

        for activity in &run.description.pending_activities {
            if activity.maximum_attempts == 1
                && let Some(options) = &activity.activity_options
            {
                let timeouts = [
                    options.schedule_to_close_timeout,
                    options.schedule_to_start_timeout,
                    options.start_to_close_timeout,
                    options.heartbeat_timeout,
                ];
                self.note_only_attempt(run, timeouts.map(|timeout| nanos(timeout.as_ref())));
            }
        }
    }

    /// Remembers the shortest of the timeouts of an activity with one attempt. A timeout of 0 is none.
    pub(crate) fn note_only_attempt(&self, run: &Run, timeouts_ns: [i64; 4]) {
        let Some(timeout_ns) = timeouts_ns.into_iter().filter(|ns| *ns > 0).min() else {
            return;
        };

        let mut shortest = lock(&self.short_timeouts);
        shortest.insert((timeout_ns, run.id.workflow_id.clone()));
        if shortest.len() > SHORT_TIMEOUTS_MAX {
            shortest.pop_last();
        }
    }
}
