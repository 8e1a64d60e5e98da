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
const KEPT: Knob<Duration> = Knob::new(
    "state workers: kept",
    Duration::from_secs(300),
    &[Duration::from_secs(90)],
);

/// Workers remembered. The one that has been silent the longest is forgotten first.
const WORKERS_MAX: usize = 100_000;

/// Task queues of Temporal's own workers begin so.
const SYSTEM_QUEUES: &str = "temporal-sys-";
/// Before the key in a page token.
const TOKEN_VERSION: u8 = 1;

/// Namespace id and worker instance key.
type Key = (String, String);

#[derive(Default)]
struct WorkerIndex {
    /// With the time and the number of the heartbeat.
    workers: BTreeMap<Key, (Timestamp, u64, WorkerHeartbeat)>,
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

    fn forget_old(&mut self, now: Timestamp) {
        while let Some(((at, key), ())) = self.by_age.first_key_value() {
            if *at + KEPT.get() >= now
                && self.workers.len() <= WORKERS_MAX
                && self.bytes_max.is_none_or(|most| self.bytes <= most)
            {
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
    /// Tells it from the worker's other heartbeats, whatever the clock does.
    pub(crate) number: u64,
    /// Since the one before, by the worker's own account.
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
        let mut known = lock(&self.0);
        known.forget(&key);
        if heartbeat.status() != WorkerStatus::Shutdown {
            known.by_age.insert((now, key.clone()), ());
            known.bytes += heartbeat.encoded_len();
            known.heartbeats += 1;
            let number = known.heartbeats;
            known.workers.insert(key, (now, number, heartbeat));
        }
        known.forget_old(now);
    }

    /// One worker.
    pub(crate) fn describe(
        &self,
        namespace_id: &str,
        key: &str,
        now: Timestamp,
    ) -> Result<WorkerInfo, Error> {
        let mut known = lock(&self.0);
        known.forget_old(now);
        let found = known
            .workers
            .get(&(namespace_id.to_string(), key.to_string()));
        let missing = || Error::not_found(format!("Worker {key} not found"));
        let heartbeat = found
            .map(|(.., heartbeat)| heartbeat.clone())
            .ok_or_else(missing)?;
        Ok(WorkerInfo {
            worker_heartbeat: Some(heartbeat),
        })
    }

    pub(crate) fn last_heartbeat(&self, namespace_id: &str, key: &str) -> Option<LastHeartbeat> {
        let known = lock(&self.0);
        let (at, number, heartbeat) = known
            .workers
            .get(&(namespace_id.to_string(), key.to_string()))?;
        let interval = heartbeat
            .elapsed_since_last_heartbeat
            .and_then(|it| it.try_into().ok());
        Some(LastHeartbeat {
            at: *at,
            number: *number,
            interval: interval.filter(|it: &std::time::Duration| !it.is_zero()),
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
        let size = usize::try_from(request.page_size)
            .ok()
            .filter(|size| *size > 0)
            .unwrap_or(usize::MAX);
        let after = match &*request.next_page_token {
            [] => None,
            [TOKEN_VERSION, key @ ..] if str::from_utf8(key).is_ok() => str::from_utf8(key).ok(),
            _ => return Err(Error::invalid("invalid next_page_token")),
        };
        let (mut page, mut bytes, mut more) = (Vec::new(), 0, false);
        self.visit(
            namespace_id,
            &request.query,
            request.include_system_workers,
            after,
            now,
            |heartbeat| {
                // The response has each worker in two forms.
                bytes += 2 * heartbeat.encoded_len();
                more = page.len() >= size || (bytes > LIST_PAGE_SIZE_MAX.get() && !page.is_empty());
                page.extend((!more).then(|| heartbeat.clone()));
                !more
            },
        )?;
        let last = page
            .last()
            .filter(|_| more)
            .map(|heartbeat| heartbeat.worker_instance_key.clone());
        Ok(ListWorkersResponse {
            workers: page.iter().map(list_info).collect(),
            workers_info: page
                .into_iter()
                .map(|h| WorkerInfo {
                    worker_heartbeat: Some(h),
                })
                .collect(),
            next_page_token: last
                .map(|key| [&[TOKEN_VERSION], key.as_bytes()].concat())
                .unwrap_or_default()
                .into(),
        })
    }

    /// Visits the workers that match a filter, until `visit` answers false.
    fn visit(
        &self,
        namespace_id: &str,
        filter: &str,
        with_system: bool,
        after: Option<&str>,
        now: Timestamp,
        visit: impl FnMut(&WorkerHeartbeat) -> bool,
    ) -> Result<(), Error> {
        let query = WorkerQuery::parse(filter).map_err(Error::InvalidArgument)?;
        let mut known = lock(&self.0);
        known.forget_old(now);
        let from = (
            namespace_id.to_string(),
            after.unwrap_or_default().to_string(),
        );
        let own = known
            .workers
            .range(from..)
            .take_while(|((namespace, _), _)| namespace == namespace_id);
        let rest = own.filter(|((_, key), _)| Some(key.as_str()) != after);
        let is_shown = |heartbeat: &&WorkerHeartbeat| {
            (with_system || !heartbeat.task_queue.starts_with(SYSTEM_QUEUES))
                && query.matches(heartbeat)
        };
        let mut found = rest.map(|(_, (.., heartbeat))| heartbeat).filter(is_shown);
        found.all(visit);
        Ok(())
    }
}

/// What a list shows of a worker.
fn list_info(h: &WorkerHeartbeat) -> WorkerListInfo {
    let host = h.host_info.clone().unwrap_or_default();
    WorkerListInfo {
        worker_instance_key: h.worker_instance_key.clone(),
        worker_identity: h.worker_identity.clone(),
        task_queue: h.task_queue.clone(),
        deployment_version: h.deployment_version.clone(),
        sdk_name: h.sdk_name.clone(),
        sdk_version: h.sdk_version.clone(),
        status: h.status,
        start_time: h.start_time,
        host_name: host.host_name,
        worker_grouping_key: host.worker_grouping_key,
        process_id: host.process_id,
        plugins: h.plugins.clone(),
        drivers: h.drivers.clone(),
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
