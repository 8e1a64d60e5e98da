//! The connections to the measured server, and the names and payloads that clients and workers share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;

use crate::reach::{Connection, Reach};

pub(crate) type Client = WorkflowServiceClient<Connection>;

/// A server, and the names that this run uses on it.
pub(crate) struct Server {
    connections: Vec<Connection>,
    /// The round-robin counter over `connections`.
    next: AtomicUsize,
    pub namespace: String,
    pub identity: String,
    /// A name that is unique to this run, so that runs on the same server share no workflow id and no task queue.
    pub run: String,
    /// Appended to every input and result, for `--payload`.
    padding: Bytes,
}

impl Server {
    /// Opens `count` connections. `padding_bytes` is the size of the padding in each input and result.
    pub async fn connect(
        reach: &Arc<dyn Reach>,
        namespace: &str,
        count: usize,
        padding_bytes: usize,
    ) -> Result<Self, String> {
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(reach.connect().await?);
        }

        let nanos = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_nanos();
        Ok(Self {
            connections,
            next: AtomicUsize::new(0),
            namespace: namespace.to_string(),
            identity: format!("bench-{}", std::process::id()),
            run: format!("bench-{nanos:x}"),
            padding: incompressible(padding_bytes),
        })
    }

    /// The next connection, round-robin.
    pub fn connection(&self) -> Connection {
        self.connections[self.next.fetch_add(1, Ordering::Relaxed) % self.connections.len()].clone()
    }

    /// A client on the next connection.
    pub fn client(&self) -> Client {
        WorkflowServiceClient::new(self.connection()).max_decoding_message_size(usize::MAX)
    }

    pub fn task_queue(&self) -> TaskQueue {
        TaskQueue {
            name: self.run.clone(),
            kind: TaskQueueKind::Normal.into(),
            ..Default::default()
        }
    }

    pub fn sticky_queue(&self) -> TaskQueue {
        TaskQueue {
            name: format!("{}-sticky", self.run),
            kind: TaskQueueKind::Sticky.into(),
            normal_name: self.run.clone(),
        }
    }

    /// Encodes a number as a JSON payload, followed by a payload of padding if one is configured.
    pub fn number(&self, number: u32) -> Option<Payloads> {
        let mut payloads = vec![payload("json/plain", Bytes::from(number.to_string()))];
        if !self.padding.is_empty() {
            payloads.push(payload("binary/plain", self.padding.clone()));
        }
        Some(Payloads { payloads })
    }
}

/// Pseudo-random bytes (xorshift64 with a fixed seed), which do not compress and are the same in each run.
fn incompressible(length: usize) -> Bytes {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut byte = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    (0..length).map(|_| byte()).collect()
}

pub(crate) fn payload(encoding: &'static str, data: Bytes) -> Payload {
    let metadata = [(
        "encoding".to_owned(),
        Bytes::from_static(encoding.as_bytes()),
    )]
    .into();
    Payload {
        metadata,
        data,
        ..Default::default()
    }
}

/// The number that [`Server::number`] wrote.
pub(crate) fn read_number(payloads: Option<&Payloads>) -> Option<u32> {
    std::str::from_utf8(&payloads?.payloads.first()?.data)
        .ok()?
        .parse()
        .ok()
}

pub(crate) fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}
