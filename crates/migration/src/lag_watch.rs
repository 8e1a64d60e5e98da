//! Measures how late the source's lists are, without changing it: by watching the runs that others start and close.
//! A step that may change it uses `list_lag` instead, which also works while the source is idle.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{time, time_ns};
use mainstay_base::Knob;
use mainstay_base::sync::lock;

use crate::list_lag::ASSUMED_LAG;
use crate::passes::{LIST_LAG, RUNNING};
use crate::server::call;
use crate::{Migration, Result};

/// Temporal allows a namespace ten lists a second.
const POLL_INTERVAL: Knob<Duration> = Knob::near(
    "migration: watch the lists every",
    Duration::from_millis(400),
);
/// It keeps the query cheap in a large namespace.
const CLOSED_SINCE: Knob<Duration> = Knob::near(
    "migration: watch runs that closed within",
    Duration::from_secs(3_600),
);
const WATCH_POLLS: usize = 5;
const WATCHED_ROWS: i32 = 100;

/// The first page of a list, which has its newest rows.
struct NewestRows {
    /// Each run's id, and when it has closed or else started.
    rows: BTreeSet<(String, i64)>,
    /// Rows from before this time may be on later pages.
    complete_since_ns: i64,
    read_ns: i64,
}

impl NewestRows {
    /// How late each row was that an `earlier` page should have had, and lacked.
    fn lags_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Duration> + 'a {
        self.rows
            .difference(&earlier.rows)
            .filter(|(_, changed_ns)| *changed_ns > earlier.complete_since_ns)
            .map(|(_, changed_ns)| self.read_ns.saturating_sub(*changed_ns).max(0))
            .map(|lag_ns| Duration::from_nanos(lag_ns.unsigned_abs()))
    }
}

impl Migration {
    /// How long the final pass will wait for the lists. It has a margin, since the lag differs from run to run.
    pub(crate) async fn expected_list_wait(&self) -> Result<Duration> {
        if self.probe_start().await?.is_some() {
            return Ok(ASSUMED_LAG.get());
        }

        let lag = lock(&self.list_lag).unwrap_or_default();
        Ok(LIST_LAG.get().max(lag + lag / 4))
    }

    /// Reports the lag of the runs that appear in the lists within two seconds, if any does. A difference between the
    /// clocks counts as lag.
    pub(crate) async fn watch_list_lag(&self) -> Result<()> {
        let since_ns = self.now_ns() - CLOSED_SINCE.get().as_nanos() as i64;
        let since = time(since_ns.max(1)).unwrap_or_default();
        // A short run may be listed only when it has closed.
        let closed = format!("CloseTime >= '{since}' AND ExecutionStatus != 'Running'");

        let mut earlier_open = self.newest_rows(RUNNING).await?;
        let mut earlier_closed = self.newest_rows(&closed).await?;
        let mut lags = Vec::new();
        for _ in 0..WATCH_POLLS {
            self.host.sleep(POLL_INTERVAL.get()).await;
            for (query, earlier) in [
                (RUNNING, &mut earlier_open),
                (closed.as_str(), &mut earlier_closed),
            ] {
                let later = self.newest_rows(query).await?;
                lags.extend(later.lags_since(earlier));
                *earlier = later;
            }
        }

        // A run that was reset or unpaused appears with an old start time. The median ignores it.
        lags.sort();
        if let Some(median) = lags.get(lags.len() / 2) {
            self.note_list_lag(*median);
        }
        Ok(())
    }

    async fn newest_rows(&self, query: &str) -> Result<NewestRows> {
        let page = call!(
            self.source,
            api::ListWorkflowExecutionsRequest {
                query: query.into(),
                page_size: WATCHED_ROWS
            }
        )
        .await?;

        let mut rows = BTreeSet::new();
        for info in page.executions {
            let changed_ns = time_ns(info.close_time.or(info.start_time).as_ref());
            rows.insert((info.execution.unwrap_or_default().run_id, changed_ns));
        }
        let oldest_ns = rows.iter().map(|(_, changed_ns)| *changed_ns).min();
        let has_more = !page.next_page_token.is_empty();
        Ok(NewestRows {
            rows,
            complete_since_ns: oldest_ns.filter(|_| has_more).unwrap_or(0),
            read_ns: self.now_ns(),
        })
    }

    fn note_list_lag(&self, lag: Duration) {
        *lock(&self.list_lag) = Some(lag);
        if lag > LIST_LAG.get() {
            self.warn(
                "namespace",
                &self.options.source,
                &format!(
                    "its lists are about {} s late. The cutover waits for them, and this dry run has not seen the newest runs",
                    lag.as_secs()
                ),
                "cut over when the source's visibility store keeps up",
            );
        }
    }
}
