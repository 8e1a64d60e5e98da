//! Lists over all shards: reads the replicas of this node where they are up to date, and asks the leaders of the other
//! shards.
//!
//! Each shard that is read elsewhere is asked for a whole page. The pages are merged, and rows that do not fit are read
//! again for the next page. All shards use the table of slots that this node had at the beginning, so that each row is
//! shown by exactly one shard.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;
use mainstay_api::peer::{self, RowRead, RowsRead, call, read_rows};
use mainstay_api::temporal::workflowservice::v1::CountWorkflowExecutionsResponse;
use mainstay_base::limits::LIST_PAGE_SIZE_MAX;
use mainstay_base::{Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, try_join_all};
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::{ListSpace, OrderedPosition, Placement};
use mainstay_visibility::Query;
use prost::Message;

use crate::groups::UnchangedReplica;
use crate::lists::cancellation::{self, Cancellation};
use crate::lists::request::{self, ListKind, ListRequest, Part, RowPage};
use crate::lists::{ordered, page, shown};
use crate::metrics::SHARED_NAME;
use crate::node::Node;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;

/// When a replica here cannot be used any more, the read starts again after this time.
const RETRY_AFTER: Knob<Duration> =
    Knob::near("lists gather: retry after", Duration::from_millis(20));

/// Which shards are read here, and which at their leaders.
struct Reach {
    here: Part,
    elsewhere: Vec<u32>,
}

/// Reads a page of rows from all shards.
pub(crate) async fn gather_rows<R: Runtime>(
    node: &Node<R>,
    list: ListRequest,
) -> Result<RowsRead, Error> {
    let list = list.with_current_rules(node, false).await?;
    loop {
        match gather_page(node, list.clone()).await {
            // This node has just lost a replica that it was reading.
            Err(Error::Moved) if !node.is_stopped() => R::sleep(RETRY_AFTER.get()).await,
            gathered => return gathered,
        }
    }
}

/// One try of [`gather_rows`]: reads a page from the replicas here and one from the leader of each other shard, and
/// merges them.
async fn gather_page<R: Runtime>(node: &Node<R>, mut list: ListRequest) -> Result<RowsRead, Error> {
    // `false` parses the filter as that of a list, not of a count.
    let query = list.query(false)?;
    let Reach { here, elsewhere } = reach(node).await?;

    // All nodes must sort as of the same time. Later pages have it in their token.
    let is_first_ordered_page = query.order().is_some() && list.token.is_empty();
    if is_first_ordered_page && !elsewhere.is_empty() {
        list.as_of_ns = latest_time(node, &here, &elsewhere).await?;
    }

    let mut remote_reads = Vec::new();
    for group in elsewhere {
        let node = node.clone();
        let list = list.clone();
        let placement = Arc::clone(&here.placement);
        remote_reads.push(R::spawn_for_request(async move {
            rows_of(&node, group, &list, &placement).await
        }));
    }

    let mut pages = Vec::new();
    if !here.groups.is_empty() {
        pages.push(rows_at(node, list.clone(), here).await?);
    }
    for read in remote_reads {
        pages.push(read.await.unwrap_or_else(|_| Err(not_asked()))?);
    }

    match <[RowsRead; 1]>::try_from(pages) {
        Ok([page]) => Ok(page),
        Err(pages) => {
            sometimes!("lists: pages of several nodes merged");
            let now_ns = node.now().as_nanos();
            let merged = merge(&query, &list, pages)?;
            cut_to_size(&query, &list, now_ns, merged)
        }
    }
}

/// The latest time of any shard. A list with `ORDER BY` sorts runs as they were at that time. This node's clock may be
/// behind those of the leaders, and a run that has just closed would then be sorted as if it were open.
async fn latest_time<R: Runtime>(
    node: &Node<R>,
    here: &Part,
    elsewhere: &[u32],
) -> Result<i64, Error> {
    let remote = try_join_all(
        elsewhere
            .iter()
            .map(|group| reads::time_at_leader(node, *group)),
    )
    .await?;
    // A leader tells no time if its shard has no entry yet, or if it is of an earlier feature level.
    let mut latest_ns = remote
        .into_iter()
        .map(|ns| ns.unwrap_or_else(|| node.now().as_nanos()))
        .max()
        .unwrap_or(0);
    for group in &here.groups {
        latest_ns = latest_ns.max(node.shard(*group)?.now().map_err(crate::unreadable)?);
    }
    Ok(latest_ns)
}

/// Ends a page before the row that takes it past [`LIST_PAGE_SIZE_MAX`], and gives it a token for that place. It keeps at least one row.
fn cut_to_size(
    query: &Query,
    list: &ListRequest,
    now_ns: i64,
    mut page: RowsRead,
) -> Result<RowsRead, Error> {
    let mut bytes = 0;
    let fits = |read: &&RowRead| {
        bytes += read.encoded_len();
        bytes <= LIST_PAGE_SIZE_MAX.get()
    };
    let count = page.rows.iter().take_while(fits).count().max(1);
    if count >= page.rows.len() {
        return Ok(page);
    }

    page.rows.truncate(count);
    let Some(last) = page.rows.last().and_then(|read| read.row.as_ref()) else {
        return Ok(page);
    };
    let token = match query.order() {
        None => request::write_token(last),
        Some(order) => {
            // The next page must be sorted as of the same time as this one.
            let position = ordered::read_token(&page.token)?.or(ordered::read_token(&list.token)?);
            let as_of_ns = match position {
                Some(position) => position.as_of_ns(),
                None if list.as_of_ns != 0 => list.as_of_ns,
                None => now_ns,
            };
            ordered::write_token(&OrderedPosition::of(query, order, last, as_of_ns))
        }
    };
    Ok(RowsRead {
        token: token.into(),
        ..page
    })
}

/// Counts rows, by group if the filter asks for that.
pub(crate) async fn gather_counts<R: Runtime>(
    node: &Node<R>,
    list: ListRequest,
) -> Result<CountWorkflowExecutionsResponse, Error> {
    let list = list.with_current_rules(node, true).await?;
    loop {
        match gather_count(node, list.clone()).await {
            Err(Error::Moved) if !node.is_stopped() => R::sleep(RETRY_AFTER.get()).await,
            gathered => return gathered,
        }
    }
}

/// One try of [`gather_counts`]: counts in the replicas here and at the leader of each other shard, and adds that up.
async fn gather_count<R: Runtime>(
    node: &Node<R>,
    list: ListRequest,
) -> Result<CountWorkflowExecutionsResponse, Error> {
    // `true` parses the filter as that of a count.
    let query = list.query(true)?;
    let Reach { here, elsewhere } = reach(node).await?;

    // These reads are not spawned, so that all of them end when the caller goes away.
    let remote = try_join_all(
        elsewhere
            .into_iter()
            .map(|group| count_of(node, group, &list, &here.placement)),
    );
    let local = async {
        if here.groups.is_empty() {
            Ok(Default::default())
        } else {
            count_at(node, list.clone(), here.clone()).await
        }
    };
    let (parts, mut total) = try_join(remote, local).await?;

    for part in parts {
        total.count += part.count;
        total.groups.extend(part.groups);
    }

    // Groups with the same value are added up, and sorted as one node would have done.
    let mut groups: BTreeMap<(i32, Bytes), _> = BTreeMap::new();
    for group in total.groups {
        let value = group.group_values.first().cloned().unwrap_or_default();
        let key = (query.rank_of_group(&value), value.data);
        match groups.get_mut(&key) {
            None => drop(groups.insert(key, group)),
            Some(same) => same.count += group.count,
        }
    }
    total.groups = groups.into_values().collect();
    Ok(total)
}

/// Reads a page of one shard at its leader.
async fn rows_of<R: Runtime>(
    node: &Node<R>,
    group: u32,
    list: &ListRequest,
    placement: &Arc<Placement>,
) -> Result<RowsRead, Error> {
    leader_calls::at_leader(
        node,
        ReadRows {
            group,
            request: list.to_wire(placement),
        },
        Duration::ZERO,
    )
    .await
}

/// Counts the rows of one shard at its leader.
async fn count_of<R: Runtime>(
    node: &Node<R>,
    group: u32,
    list: &ListRequest,
    placement: &Arc<Placement>,
) -> Result<CountWorkflowExecutionsResponse, Error> {
    leader_calls::at_leader(
        node,
        CountRows {
            group,
            request: list.to_wire(placement),
        },
        Duration::ZERO,
    )
    .await
}

/// Reads a page of the rows of one shard.
#[derive(Clone)]
pub(crate) struct ReadRows {
    pub(crate) group: u32,
    pub(crate) request: peer::ReadRows,
}

impl LeaderCall for ReadRows {
    const NAME: &'static str = SHARED_NAME;
    type Response = RowsRead;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::ReadRows(self.request.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<RowsRead, Error> {
        let (list, part) = decode_request(node, attempt.group, self.request).await?;
        let list = list.with_current_rules(node, false).await?;
        rows_at(node, list, part).await
    }
}

/// Counts the rows of one shard.
#[derive(Clone)]
pub(crate) struct CountRows {
    pub(crate) group: u32,
    pub(crate) request: peer::ReadRows,
}

impl LeaderCall for CountRows {
    const NAME: &'static str = SHARED_NAME;
    type Response = CountWorkflowExecutionsResponse;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::CountRows(self.request.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<CountWorkflowExecutionsResponse, Error> {
        let (list, part) = decode_request(node, attempt.group, self.request).await?;
        let list = list.with_current_rules(node, true).await?;
        count_at(node, list, part).await
    }
}

/// Decodes what another node asks of a shard that this node leads. The `Part` names that shard, with the caller's table
/// of slots, which decides which rows the shard shows during a split.
async fn decode_request<R: Runtime>(
    node: &Node<R>,
    group: u32,
    request: peer::ReadRows,
) -> Result<(ListRequest, Part), Error> {
    let namespace = reads::named_namespace(node, &request.namespace_id).await?;
    let lists = match request.lists() {
        read_rows::Lists::Workflows => ListKind::Workflows,
        read_rows::Lists::Targets => ListKind::Targets,
        read_rows::Lists::Schedules => ListKind::Schedules,
        read_rows::Lists::Batches => ListKind::Batches,
        read_rows::Lists::NexusOperations => ListKind::NexusOperations,
        read_rows::Lists::Activities => ListKind::Activities,
    };
    let splits = request.splits.clone().unwrap_or_default();
    let placement = Arc::new(Placement::of(splits.shards, &splits));

    let peer::ReadRows {
        filter,
        token,
        size,
        as_of_ns,
        ..
    } = request;
    let list = ListRequest {
        token: token.into(),
        size: size as usize,
        as_of_ns,
        ..ListRequest::new(&namespace, lists, filter)
    };
    let part = Part {
        groups: vec![group],
        placement,
    };
    Ok((list, part))
}

/// Reads a page of rows from replicas of this node.
fn rows_at<R: Runtime>(
    node: &Node<R>,
    list: ListRequest,
    part: Part,
) -> impl Future<Output = Result<RowsRead, Error>> + Send + use<R> {
    let node = node.clone();
    let begun = R::Instant::now();
    let scanning_node = node.clone();
    async move {
        let page = cancellation::scan(&node, list.namespace.id.clone(), move |cancellation| {
            // The page is refused if a replica was replaced during the read, as by a snapshot.
            read_whole_replicas(&scanning_node, &part, || {
                read_page(&scanning_node, &list, &part, cancellation)
            })
        })
        .await;
        node.state()
            .meter
            .reads
            .list
            .ended(R::Instant::now() - begun, page.is_err());
        page
    }
}

/// The blocking part of [`rows_at`]: reads one page from the shards of `part`, with the token of the next page.
fn read_page<R: Runtime>(
    node: &Node<R>,
    list: &ListRequest,
    part: &Part,
    cancellation: &Cancellation,
) -> Result<RowsRead, Error> {
    // `false` parses the filter as that of a list, not of a count.
    let query = list.query(false)?;
    let page = RowPage {
        namespace_id: &list.namespace.id,
        part,
        as_of_ns: (list.as_of_ns != 0).then_some(list.as_of_ns),
        query: &query,
        token: &list.token,
        size: list.size,
    };
    let (rows, token) = match query.order() {
        Some(order) => {
            ordered::ordered_page(node, &page, order, list.lists.spaces(&query), cancellation)?
        }
        None => page::row_page(node, &page, list.lists.spaces(&query), cancellation)?,
    };

    let mut read = RowsRead {
        rows: Vec::with_capacity(rows.len()),
        token: token.into(),
    };
    for row in rows {
        // `shown` is what a list shows of a schedule or a batch job beyond its row. Other kinds need only the row.
        let shown = match list.lists {
            ListKind::Workflows
            | ListKind::Targets
            | ListKind::NexusOperations
            | ListKind::Activities => Some(Bytes::new()),
            ListKind::Schedules => {
                shown::shown_schedule(node, &part.placement, &list.namespace, &row)?
            }
            ListKind::Batches => shown::shown_batch(node, &part.placement, &list.namespace, &row),
        };
        // Nothing is shown of a schedule or job that was deleted after its row was read.
        if let Some(shown) = shown {
            read.rows.push(RowRead {
                row: Some(row),
                shown,
            });
        }
    }
    cut_to_size(&query, list, node.now().as_nanos(), read)
}

/// Reads from the replicas of a part, and refuses the result unless all of them were whole meanwhile.
fn read_whole_replicas<R: Runtime, T>(
    node: &Node<R>,
    part: &Part,
    read: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    let replicas = part
        .groups
        .iter()
        .map(|group| UnchangedReplica::from_now(node, *group));
    let replicas: Vec<UnchangedReplica> = replicas.collect::<Result<_, _>>()?;

    let result = read();
    for replica in replicas {
        replica.ensure(node)?;
    }
    result
}

/// Counts rows in replicas of this node.
fn count_at<R: Runtime>(
    node: &Node<R>,
    list: ListRequest,
    part: Part,
) -> impl Future<Output = Result<CountWorkflowExecutionsResponse, Error>> + Send + use<R> {
    let node = node.clone();
    let begun = R::Instant::now();
    let scanning_node = node.clone();
    async move {
        let counted = cancellation::scan(&node, list.namespace.id.clone(), move |cancellation| {
            // `true` parses the filter as that of a count.
            let query = list.query(true)?;
            // The count is refused if a replica was replaced during the read, as by a snapshot.
            read_whole_replicas(&scanning_node, &part, || {
                let lists = page::lists(&scanning_node, &list.namespace.id, &part)?;
                crate::lists::count::count(
                    &lists,
                    &query,
                    list.lists,
                    list.lists.spaces(&query),
                    cancellation,
                )
            })
        })
        .await;
        node.state()
            .meter
            .reads
            .count
            .ended(R::Instant::now() - begun, counted.is_err());
        counted
    }
}

/// Divides the shards into those whose replica here is up to date and can be read, and those whose leader must be
/// asked.
async fn reach<R: Runtime>(node: &Node<R>) -> Result<Reach, Error> {
    if !node.is_single_node() {
        // The table of slots comes first: a shard that is not in it yet has served nothing before this call.
        reads::catch_up(node, METADATA_GROUP).await?;
    }
    let placement = node.state().slots.placement();
    let groups = placement.serving();
    if node.is_single_node() {
        return Ok(Reach {
            here: Part { groups, placement },
            elsewhere: Vec::new(),
        });
    }

    let mut checks = Vec::new();
    for group in groups {
        let node = node.clone();
        let check = R::spawn_for_request(async move { reads::is_at_hand(&node, group).await });
        checks.push((group, check));
    }

    let mut here = Part {
        groups: Vec::new(),
        placement,
    };
    let mut elsewhere = Vec::new();
    for (group, check) in checks {
        let is_at_hand = check.await.unwrap_or_else(|_| Err(not_asked()))?;
        if is_at_hand {
            here.groups.push(group);
        } else {
            elsewhere.push(group);
        }
    }
    Ok(Reach { here, elsewhere })
}

/// The shards that have a replica here. Enough to explain how a filter would be answered.
pub(crate) fn part_here<R: Runtime>(node: &Node<R>) -> Part {
    let placement = node.state().shown_placement();
    let groups = placement
        .serving()
        .into_iter()
        .filter(|group| node.has_replica(*group))
        .collect();
    Part { groups, placement }
}

/// The error for a read whose task has ended without a result.
fn not_asked() -> Error {
    Error::Unavailable("a shard was not asked".into())
}

/// Merges the first pages of several shards into one page.
fn merge(query: &Query, list: &ListRequest, pages: Vec<RowsRead>) -> Result<RowsRead, Error> {
    if let Some(order) = query.order() {
        let (rows, token) = ordered::merge(query, order, list, pages)?;
        let rows = rows
            .into_iter()
            .map(|row| RowRead {
                row: Some(row),
                shown: Bytes::new(),
            })
            .collect();
        return Ok(RowsRead {
            rows,
            token: token.into(),
        });
    }

    // A shard's rows after the end of its page are not known. So the merged page ends at the first of these ends.
    let mut cut = None;
    let mut rows: BTreeMap<(ListSpace, Reverse<i64>, String), RowRead> = BTreeMap::new();
    for page in pages {
        if let Some((space, at)) = request::read_token(&page.token)? {
            let end = (space, Reverse(at.time_ns), at.run_id);
            if cut.as_ref().is_none_or(|(nearest, _)| end < *nearest) {
                cut = Some((end, page.token));
            }
        }
        for read in page.rows {
            if let Some(row) = &read.row {
                rows.insert(request::place(row), read);
            }
        }
    }
    if let Some((end, _)) = &cut {
        sometimes!(
            rows.keys().any(|place| place > end),
            "lists: merged page ends where a shard's page does"
        );
        rows.retain(|place, _| place <= end);
    }

    // A full page ends at its last row. Any other page ends at the cut. Without a cut it is the list's last page.
    let is_full = rows.len() >= list.size;
    let rows: Vec<RowRead> = rows.into_values().take(list.size).collect();
    let last = rows.last().and_then(|read| read.row.as_ref());
    let token = match (last, cut) {
        (Some(last), _) if is_full => request::write_token(last).into(),
        (_, Some((_, token))) => token,
        (_, None) => Bytes::new(),
    };
    Ok(RowsRead { rows, token })
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::{NamespaceRecord, VisibilityRecord};

    use crate::lists::request::rows;

    use super::*;

    fn row(start_ns: i64, run: &str) -> VisibilityRecord {
        VisibilityRecord {
            start_ns,
            run_id: run.into(),
            workflow_id: run.into(),
            ..VisibilityRecord::default()
        }
    }

    fn ask(filter: &str, size: usize) -> (Query, ListRequest) {
        let ask = ListRequest::new(
            &Arc::new(NamespaceRecord::default()),
            ListKind::Workflows,
            filter,
        )
        .page(size, Vec::new());
        (ask.query(false).expect("parses"), ask)
    }

    /// A page of a shard: the rows after a token, and the next token.
    fn page(shard: &[VisibilityRecord], token: &[u8], size: usize) -> RowsRead {
        let behind = request::read_token(token).expect("reads");
        let is_behind = |row: &VisibilityRecord| {
            behind.as_ref().is_none_or(|(space, at)| {
                request::place(row) > (*space, Reverse(at.time_ns), at.run_id.clone())
            })
        };
        let rows: Vec<VisibilityRecord> = shard
            .iter()
            .filter(|row| is_behind(row))
            .take(size)
            .cloned()
            .collect();
        let token = rows
            .last()
            .filter(|_| rows.len() >= size)
            .map(request::write_token)
            .unwrap_or_default()
            .into();
        RowsRead {
            rows: rows
                .into_iter()
                .map(|row| RowRead {
                    row: Some(row),
                    shown: Bytes::new(),
                })
                .collect(),
            token,
        }
    }

    #[test]
    fn pages_of_several_shards_show_each_row_once_and_in_order() {
        let shards: Vec<Vec<VisibilityRecord>> = (0..4)
            .map(|shard| {
                (0..7)
                    .map(|n| row(100 - 3 * n - shard * 7 % 5, &format!("r-{shard}-{n}")))
                    .collect()
            })
            .collect();
        let mut wanted: Vec<VisibilityRecord> = shards.iter().flatten().cloned().collect();
        wanted.sort_by_key(request::place);
        for size in [1, 2, 3, 5, 28, 40] {
            let (query, mut asked) = ask("", size);
            let mut seen = Vec::new();
            loop {
                let pages = shards
                    .iter()
                    .map(|shard| page(shard, &asked.token, size))
                    .collect();
                let merged = merge(&query, &asked, pages).expect("merges");
                asked.token = merged.token.to_vec();
                assert!(merged.rows.len() <= size);
                seen.extend(rows(merged));
                if asked.token.is_empty() {
                    break;
                }
            }
            assert_eq!(seen, wanted, "{size}");
        }
    }

    #[test]
    fn a_page_that_ended_early_hides_what_lies_behind_its_end() {
        let (query, asked) = ask("", 10);
        let mut early = page(&[row(90, "a")], &[], 10);
        early.token = request::write_token(&row(80, "looked-at")).into();
        let other = page(&[row(85, "b"), row(70, "c")], &[], 10);
        let merged = merge(&query, &asked, vec![early.clone(), other]).expect("merges");
        assert_eq!(merged.token, early.token);
        assert_eq!(
            rows(merged).map(|row| row.run_id).collect::<Vec<_>>(),
            ["a", "b"]
        );
    }

    #[test]
    fn an_order_holds_over_all_shards() {
        let (query, asked) = ask("ORDER BY WorkflowId DESC", 3);
        let pages = vec![
            page(&[row(1, "d"), row(1, "a")], &[], 3),
            page(&[row(9, "c"), row(9, "b")], &[], 3),
        ];
        let merged = merge(&query, &asked, pages).expect("merges");
        assert!(!merged.token.is_empty());
        assert_eq!(
            rows(merged).map(|row| row.run_id).collect::<Vec<_>>(),
            ["d", "c", "b"]
        );
    }
}
