//! The heartbeats of workers. They are only in memory: a worker reports again within a minute, and one that does not is
//! gone.

use std::collections::BTreeMap;
use std::sync::Mutex;

use mainstay_api::temporal::enums::v1::WorkerStatus;
use mainstay_api::temporal::worker::v1::{WorkerHeartbeat, WorkerInfo, WorkerListInfo};
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkersRequest, ListWorkersRequest, ListWorkersResponse,
};
use mainstay_base::limits::LIST_PAGE_SIZE_MAX;
use mainstay_base::{Duration, Knob, Timestamp};
use mainstay_engine::Error;
use mainstay_visibility::WorkerQuery;
use prost::Message;

use crate::lock;

/// A worker that has not reported for this long is forgotten.
const RETENTION: Knob<Duration> = Knob::new(
    "state workers: kept",
    Duration::from_secs(300),
    &[Duration::from_secs(90)],
);

/// How many workers are remembered. The one that has been silent the longest is forgotten first.
const WORKERS_MAX: usize = 100_000;

/// The prefix of the task queues of Temporal's own workers.
const SYSTEM_QUEUES: &str = "temporal-sys-";
/// The first byte of a page token. A worker's key follows.
const TOKEN_VERSION: u8 = 1;

/// Namespace id and worker instance key.
type Key = (String, String);

#[derive(Default)]
struct WorkerIndex {
    /// The last heartbeat of each worker, with its time and its number.
    workers: BTreeMap<Key, (Timestamp, u64, WorkerHeartbeat)>,
    /// How many heartbeats were recorded, which numbers them.
    heartbeats: u64,
    by_age: BTreeMap<(Timestamp, Key), ()>,
    /// The encoded size of the heartbeats.
    bytes: usize,
    bytes_max: Option<usize>,
}

impl WorkerIndex {
    fn forget(&mut self, key: &Key) {
        if let Some((at, _, heartbeat)) = self.workers.remove(key) {
            self.bytes -= heartbeat.encoded_len();
            self.by_age.remove(&(at, key.clone()));
        }
    }

    /// Forgets workers, the longest silent first, until none has expired and the limits hold.
    fn forget_old(&mut self, now: Timestamp) {
        while let Some(((heard_at, key), ())) = self.by_age.first_key_value() {
            let has_expired = *heard_at + RETENTION.get() < now;
            let is_over_limit = self.workers.len() > WORKERS_MAX
                || self.bytes_max.is_some_and(|max| self.bytes > max);
            if !has_expired && !is_over_limit {
                break;
            }

            let key = key.clone();
            self.forget(&key);
        }
    }
}

/// When a worker was last heard.
#[derive(Clone, Copy)]
pub(crate) struct LastHeartbeat {
    pub(crate) at: Timestamp,
    /// Distinguishes it from the worker's other heartbeats, whatever the clock does.
    pub(crate) number: u64,
    /// The time since the heartbeat before, as the worker reports it.
    pub(crate) interval: Option<std::time::Duration>,
}

/// The workers that reported lately.
#[derive(Default)]
pub(crate) struct Workers(Mutex<WorkerIndex>);

impl Workers {
    pub(crate) fn limit_bytes(&self, bytes: usize) {
        lock(&self.0).bytes_max = Some(bytes);
    }

    pub(crate) fn bytes(&self) -> usize {
        lock(&self.0).bytes
    }

    /// Takes a heartbeat. A worker that reports its shutdown is forgotten.
    pub(crate) fn record(&self, namespace_id: &str, heartbeat: WorkerHeartbeat, now: Timestamp) {
        let key = (
            namespace_id.to_string(),
            heartbeat.worker_instance_key.clone(),
        );
        let mut index = lock(&self.0);
        index.forget(&key);
        if heartbeat.status() != WorkerStatus::Shutdown {
            index.by_age.insert((now, key.clone()), ());
            index.bytes += heartbeat.encoded_len();
            index.heartbeats += 1;
            let number = index.heartbeats;
            index.workers.insert(key, (now, number, heartbeat));
        }
        index.forget_old(now);
    }

    /// The last heartbeat of the worker with this instance key.
    pub(crate) fn describe(
        &self,
        namespace_id: &str,
        key: &str,
        now: Timestamp,
    ) -> Result<WorkerInfo, Error> {
        let mut index = lock(&self.0);
        index.forget_old(now);

        let worker = (namespace_id.to_string(), key.to_string());
        let Some((.., heartbeat)) = index.workers.get(&worker) else {
            return Err(Error::not_found(format!("Worker {key} not found")));
        };
        Ok(WorkerInfo {
            worker_heartbeat: Some(heartbeat.clone()),
        })
    }

    pub(crate) fn last_heartbeat(&self, namespace_id: &str, key: &str) -> Option<LastHeartbeat> {
        let index = lock(&self.0);
        let (at, number, heartbeat) = index
            .workers
            .get(&(namespace_id.to_string(), key.to_string()))?;
        let interval = heartbeat
            .elapsed_since_last_heartbeat
            .and_then(|interval| interval.try_into().ok());
        Some(LastHeartbeat {
            at: *at,
            number: *number,
            interval: interval.filter(|interval: &std::time::Duration| !interval.is_zero()),
        })
    }

    /// How many workers match a filter.
    pub(crate) fn count(
        &self,
        namespace_id: &str,
        request: &CountWorkersRequest,
        now: Timestamp,
    ) -> Result<i64, Error> {
        let mut count = 0;
        self.visit(
            namespace_id,
            &request.query,
            request.include_system_workers,
            None,
            now,
            |_| {
                count += 1;
                true
            },
        )?;
        Ok(count)
    }

    /// A page of the workers that match a filter, in the order of their keys. The token has the last key of the page before.
    #[allow(deprecated)]
    pub(crate) fn list(
        &self,
        namespace_id: &str,
        request: &ListWorkersRequest,
        now: Timestamp,
    ) -> Result<ListWorkersResponse, Error> {
        let page_size = match usize::try_from(request.page_size) {
            Ok(size) if size > 0 => size,
            _ => usize::MAX,
        };
        let after = match &*request.next_page_token {
            [] => None,
            [TOKEN_VERSION, key @ ..] if str::from_utf8(key).is_ok() => str::from_utf8(key).ok(),
            _ => return Err(Error::invalid("invalid next_page_token")),
        };

        let mut page = Vec::new();
        let mut bytes = 0;
        let mut has_more = false;
        let add_to_page = |heartbeat: &WorkerHeartbeat| {
            // The response has each worker in two forms.
            bytes += 2 * heartbeat.encoded_len();
            has_more =
                page.len() >= page_size || (bytes > LIST_PAGE_SIZE_MAX.get() && !page.is_empty());
            if !has_more {
                page.push(heartbeat.clone());
            }
            !has_more
        };
        self.visit(
            namespace_id,
            &request.query,
            request.include_system_workers,
            after,
            now,
            add_to_page,
        )?;

        let next_page_token = match page.last() {
            Some(last) if has_more => {
                [&[TOKEN_VERSION], last.worker_instance_key.as_bytes()].concat()
            }
            _ => Vec::new(),
        };
        Ok(ListWorkersResponse {
            workers: page.iter().map(list_info).collect(),
            workers_info: page
                .into_iter()
                .map(|heartbeat| WorkerInfo {
                    worker_heartbeat: Some(heartbeat),
                })
                .collect(),
            next_page_token: next_page_token.into(),
        })
    }

    /// Visits the workers that match a filter and whose keys come after `after`, until `visit` returns false.
    fn visit(
        &self,
        namespace_id: &str,
        filter: &str,
        with_system: bool,
        after: Option<&str>,
        now: Timestamp,
        mut visit: impl FnMut(&WorkerHeartbeat) -> bool,
    ) -> Result<(), Error> {
        let query = WorkerQuery::parse(filter).map_err(Error::InvalidArgument)?;
        let mut index = lock(&self.0);
        index.forget_old(now);

        let from = (
            namespace_id.to_string(),
            after.unwrap_or_default().to_string(),
        );
        for ((namespace, key), (.., heartbeat)) in index.workers.range(from..) {
            if namespace != namespace_id {
                break;
            }

            let was_on_last_page = Some(key.as_str()) == after;
            let is_hidden = !with_system && heartbeat.task_queue.starts_with(SYSTEM_QUEUES);
            if was_on_last_page || is_hidden || !query.matches(heartbeat) {
                continue;
            }
            if !visit(heartbeat) {
                break;
            }
        }
        Ok(())
    }
}

/// What a list shows of a worker.
fn list_info(heartbeat: &WorkerHeartbeat) -> WorkerListInfo {
    let host = heartbeat.host_info.clone().unwrap_or_default();
    WorkerListInfo {
        worker_instance_key: heartbeat.worker_instance_key.clone(),
        worker_identity: heartbeat.worker_identity.clone(),
        task_queue: heartbeat.task_queue.clone(),
        deployment_version: heartbeat.deployment_version.clone(),
        sdk_name: heartbeat.sdk_name.clone(),
        sdk_version: heartbeat.sdk_version.clone(),
        status: heartbeat.status,
        start_time: heartbeat.start_time,
        host_name: host.host_name,
        worker_grouping_key: host.worker_grouping_key,
        process_id: host.process_id,
        plugins: heartbeat.plugins.clone(),
        drivers: heartbeat.drivers.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_nanos(seconds * 1_000_000_000)
    }

    fn beat(key: &str, status: WorkerStatus) -> WorkerHeartbeat {
        WorkerHeartbeat {
            worker_instance_key: key.into(),
            status: status as i32,
            ..WorkerHeartbeat::default()
        }
    }

    #[test]
    fn a_worker_is_known_until_it_is_shut_down_or_silent() {
        let workers = Workers::default();
        workers.record("n", beat("a", WorkerStatus::Running), at(0));
        workers.record("n", beat("b", WorkerStatus::Running), at(200));
        assert!(
            workers.describe("n", "a", at(300)).is_ok()
                && workers.describe("m", "a", at(300)).is_err()
        );
        assert_eq!(
            workers
                .count("n", &CountWorkersRequest::default(), at(301))
                .expect("counts"),
            1
        );
        workers.record("n", beat("b", WorkerStatus::Shutdown), at(302));
        assert_eq!(
            workers.describe("n", "b", at(303)),
            Err(Error::not_found("Worker b not found"))
        );
        assert!(lock(&workers.0).by_age.is_empty());
    }

    #[test]
    fn pages_go_on_after_the_last_key() {
        let workers = Workers::default();
        for key in ["c", "a", "b"] {
            workers.record("n", beat(key, WorkerStatus::Running), at(0));
        }
        let request = ListWorkersRequest {
            page_size: 2,
            ..ListWorkersRequest::default()
        };
        let first = workers.list("n", &request, at(1)).expect("lists");
        assert_eq!(first.workers.len(), 2);
        let second = workers
            .list(
                "n",
                &ListWorkersRequest {
                    next_page_token: first.next_page_token,
                    ..request
                },
                at(1),
            )
            .expect("lists");
        assert_eq!((second.workers.len(), second.next_page_token.len()), (1, 0));
    }
}
