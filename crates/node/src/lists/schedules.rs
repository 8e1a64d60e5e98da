//! Describes and lists schedules. Changes of schedules are ordinary commands.

use std::time::Duration;

use mainstay_api::temporal::schedule::v1::ScheduleListEntry;
use mainstay_api::temporal::workflowservice::v1::{DescribeScheduleResponse, ListSchedulesResponse};
use mainstay_base::{EntityKind, Timestamp};
use mainstay_engine::{Error, schedule};
use mainstay_runtime::{Instant, Runtime};
use prost::Message;
use prost_types::Timestamp as ProtoTimestamp;

use crate::lists::shown;
use crate::node::Node;
use crate::service::Namespace;
use crate::unreadable;

/// How long a description waits for actions that are being started.
const STARTED_WITHIN: Duration = Duration::from_millis(500);
const STARTED_PAUSE: Duration = Duration::from_millis(5);

/// Describes a schedule. A client that has just triggered it wants to see the result, so this waits for actions that
/// are being started.
pub(crate) async fn schedule_description<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    schedule_id: &str,
) -> Result<DescribeScheduleResponse, Error> {
    let deadline = R::Instant::now() + STARTED_WITHIN;
    while R::Instant::now() < deadline && shown::read_schedule(node, namespace, schedule_id, schedule::is_starting)? {
        R::sleep(STARTED_PAUSE).await;
    }
    let now = node.now();
    shown::read_schedule(node, namespace, schedule_id, |store, entity| schedule::describe(store, entity, now))
}

pub(crate) fn schedule_times_between<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    schedule_id: &str,
    from: Timestamp,
    to: Timestamp,
) -> Result<Vec<ProtoTimestamp>, Error> {
    shown::read_schedule(node, namespace, schedule_id, |store, entity| {
        schedule::matching_times(store, entity, from, to)
    })
}

pub(crate) async fn schedule_page<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    filter: String,
    page_size: usize,
    page_token: Vec<u8>,
) -> Result<ListSchedulesResponse, Error> {
    let read = super::list(node, EntityKind::Schedule, namespace, filter, page_size, page_token).await?;
    let entries = read.rows.into_iter().map(|row| ScheduleListEntry::decode(row.shown));
    let schedules = entries.collect::<Result<_, _>>().map_err(unreadable)?;
    Ok(ListSchedulesResponse { schedules, next_page_token: read.token })
}
