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

/// Reads a page of rows.
pub(crate) async fn gather_rows<R: Runtime>(
    node: &Node<R>,
    ask: ListRequest,
) -> Result<RowsRead, Error> {
    loop {
        match gather_page(node, ask.clone()).await {
            // This node has just lost a replica that it was reading.
            Err(Error::Moved) if !node.is_stopped() => R::sleep(RETRY_AFTER.get()).await,
            gathered => return gathered,
        }
    }
}

async fn gather_page<R: Runtime>(node: &Node<R>, mut ask: ListRequest) -> Result<RowsRead, Error> {
    let query = ask.query(false)?;
    let Reach { here, elsewhere } = reach(node).await?;
    if !elsewhere.is_empty() && query.order().is_some() && ask.token.is_empty() {
        ask.as_of_ns = latest_time(node, &here, &elsewhere).await?;
    }
    let mut asked = Vec::new();
    for group in elsewhere {
        let (node, ask, placement) = (node.clone(), ask.clone(), Arc::clone(&here.placement));
        asked.push(R::spawn_for_request(async move {
            rows_of(&node, group, &ask, &placement).await
        }));
    }
    let mut pages = Vec::new();
    if !here.groups.is_empty() {
        pages.push(rows_at(node, ask.clone(), here).await?);
    }
    for one in asked {
        pages.push(one.await.unwrap_or_else(|_| Err(not_asked()))?);
    }
    match <[RowsRead; 1]>::try_from(pages) {
        Ok([page]) => Ok(page),
        Err(pages) => {
            sometimes!("lists: pages of several nodes merged");
            cut_to_size(
                &query,
                &ask,
                node.now().as_nanos(),
                merge(&query, &ask, pages)?,
            )
        }
    }
}

/// The time as of which an order sees runs. This node's clock may be behind those of the leaders, and a run that has
/// just closed would then be sorted as if it were open.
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

/// Ends a page before the row that takes it past [`LIST_PAGE_SIZE_MAX`].
fn cut_to_size(
    query: &Query,
    ask: &ListRequest,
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
            let known = ordered::read_token(&page.token)?.or(ordered::read_token(&ask.token)?);
            let as_of_ns = known.map_or(
                if ask.as_of_ns == 0 {
                    now_ns
                } else {
                    ask.as_of_ns
                },
                |end| end.as_of_ns(),
            );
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
    ask: ListRequest,
) -> Result<CountWorkflowExecutionsResponse, Error> {
    loop {
        match gather_count(node, ask.clone()).await {
            Err(Error::Moved) if !node.is_stopped() => R::sleep(RETRY_AFTER.get()).await,
            gathered => return gathered,
        }
    }
}

async fn gather_count<R: Runtime>(
    node: &Node<R>,
    ask: ListRequest,
) -> Result<CountWorkflowExecutionsResponse, Error> {
    let query = ask.query(true)?;
    let Reach { here, elsewhere } = reach(node).await?;
    // No tasks, so that all parts end with the caller.
    let remote = try_join_all(
        elsewhere
            .into_iter()
            .map(|group| count_of(node, group, &ask, &here.placement)),
    );
    let local = async {
        if here.groups.is_empty() {
            Ok(Default::default())
        } else {
            count_at(node, ask.clone(), here.clone()).await
        }
    };
    let (parts, mut all) = try_join(remote, local).await?;
    for part in parts {
        all.count += part.count;
        all.groups.extend(part.groups);
    }
    let mut groups: BTreeMap<(i32, Bytes), _> = BTreeMap::new();
    for group in all.groups {
        let value = group.group_values.first().cloned().unwrap_or_default();
        let key = (query.rank_of_group(&value), value.data);
        match groups.get_mut(&key) {
            None => drop(groups.insert(key, group)),
            Some(known) => known.count += group.count,
        }
    }
    all.groups = groups.into_values().collect();
    Ok(all)
}

/// Reads a page of one shard at its leader.
async fn rows_of<R: Runtime>(
    node: &Node<R>,
    group: u32,
    ask: &ListRequest,
    placement: &Arc<Placement>,
) -> Result<RowsRead, Error> {
    leader_calls::at_leader(
        node,
        ReadRows {
            group,
            asked: ask.to_wire(placement),
        },
        Duration::ZERO,
    )
    .await
}

async fn count_of<R: Runtime>(
    node: &Node<R>,
    group: u32,
    ask: &ListRequest,
    placement: &Arc<Placement>,
) -> Result<CountWorkflowExecutionsResponse, Error> {
    leader_calls::at_leader(
        node,
        CountRows {
            group,
            asked: ask.to_wire(placement),
        },
        Duration::ZERO,
    )
    .await
}

/// Reads a page of the rows of one shard.
#[derive(Clone)]
pub(crate) struct ReadRows {
    pub(crate) group: u32,
    pub(crate) asked: peer::ReadRows,
}

impl LeaderCall for ReadRows {
    const NAME: &'static str = SHARED_NAME;
    type Response = RowsRead;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::ReadRows(self.asked.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<RowsRead, Error> {
        let (ask, part) = asked_of(node, attempt.group, self.asked).await?;
        rows_at(node, ask, part).await
    }
}

/// Counts the rows of one shard.
#[derive(Clone)]
pub(crate) struct CountRows {
    pub(crate) group: u32,
    pub(crate) asked: peer::ReadRows,
}

impl LeaderCall for CountRows {
    const NAME: &'static str = SHARED_NAME;
    type Response = CountWorkflowExecutionsResponse;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::CountRows(self.asked.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<CountWorkflowExecutionsResponse, Error> {
        let (ask, part) = asked_of(node, attempt.group, self.asked).await?;
        count_at(node, ask, part).await
    }
}

/// Decodes what another node asks of a shard that this node leads.
async fn asked_of<R: Runtime>(
    node: &Node<R>,
    group: u32,
    asked: peer::ReadRows,
) -> Result<(ListRequest, Part), Error> {
    let namespace = reads::named_namespace(node, &asked.namespace_id).await?;
    let lists = match asked.lists() {
        read_rows::Lists::Workflows => ListKind::Workflows,
        read_rows::Lists::Targets => ListKind::Targets,
        read_rows::Lists::Schedules => ListKind::Schedules,
        read_rows::Lists::Batches => ListKind::Batches,
        read_rows::Lists::NexusOperations => ListKind::NexusOperations,
        read_rows::Lists::Activities => ListKind::Activities,
    };
    let splits = asked.splits.clone().unwrap_or_default();
    let placement = Arc::new(Placement::of(splits.shards, &splits));
    let peer::ReadRows {
        filter,
        token,
        size,
        as_of_ns,
        ..
    } = asked;
    let ask = ListRequest {
        namespace,
        lists,
        filter,
        token: token.into(),
        size: size as usize,
        as_of_ns,
    };
    Ok((
        ask,
        Part {
            groups: vec![group],
            placement,
        },
    ))
}

/// Reads a page of rows from replicas of this node.
fn rows_at<R: Runtime>(
    node: &Node<R>,
    ask: ListRequest,
    part: Part,
) -> impl Future<Output = Result<RowsRead, Error>> + Send + use<R> {
    let (node, begun) = (node.clone(), R::Instant::now());
    let reading = node.clone();
    async move {
        let page = cancellation::scan(&node, ask.namespace.id.clone(), move |cancellation| {
            read_whole_replicas(&reading, &part, || {
                read_page(&reading, &ask, &part, cancellation)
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

/// The same as [`rows_at`]. Blocks.
fn read_page<R: Runtime>(
    node: &Node<R>,
    ask: &ListRequest,
    part: &Part,
    cancellation: &Cancellation,
) -> Result<RowsRead, Error> {
    let query = ask.query(false)?;
    let page = RowPage {
        namespace_id: &ask.namespace.id,
        part,
        as_of_ns: (ask.as_of_ns != 0).then_some(ask.as_of_ns),
        query: &query,
        token: &ask.token,
        size: ask.size,
    };
    let (rows, token) = match query.order() {
        Some(order) => {
            ordered::ordered_page(node, &page, order, ask.lists.spaces(&query), cancellation)?
        }
        None => page::row_page(node, &page, ask.lists.spaces(&query), cancellation)?,
    };
    let mut read = RowsRead {
        rows: Vec::with_capacity(rows.len()),
        token: token.into(),
    };
    for row in rows {
        let shown = match ask.lists {
            ListKind::Workflows
            | ListKind::Targets
            | ListKind::NexusOperations
            | ListKind::Activities => Some(Bytes::new()),
            ListKind::Schedules => {
                shown::shown_schedule(node, &part.placement, &ask.namespace, &row)?
            }
            ListKind::Batches => shown::shown_batch(node, &part.placement, &ask.namespace, &row),
        };
        // The schedule or job was deleted after its row was read.
        read.rows.extend(shown.map(|shown| RowRead {
            row: Some(row),
            shown,
        }));
    }
    cut_to_size(&query, ask, node.now().as_nanos(), read)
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
    replicas
        .into_iter()
        .try_for_each(|replica| replica.ensure(node))?;
    result
}

/// Counts rows in replicas of this node.
fn count_at<R: Runtime>(
    node: &Node<R>,
    ask: ListRequest,
    part: Part,
) -> impl Future<Output = Result<CountWorkflowExecutionsResponse, Error>> + Send + use<R> {
    let (node, begun) = (node.clone(), R::Instant::now());
    let reading = node.clone();
    async move {
        let counted = cancellation::scan(&node, ask.namespace.id.clone(), move |cancellation| {
            let query = ask.query(true)?;
            read_whole_replicas(&reading, &part, || {
                let lists = page::lists(&reading, &ask.namespace.id, &part)?;
                crate::lists::count::count(
                    &lists,
                    &query,
                    ask.lists,
                    ask.lists.spaces(&query),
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

/// Finds out which replicas here are up to date.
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
    let mut asked = Vec::new();
    for group in groups {
        let node = node.clone();
        asked.push((
            group,
            R::spawn_for_request(async move { reads::is_at_hand(&node, group).await }),
        ));
    }
    let (mut here, mut elsewhere) = (Vec::new(), Vec::new());
    for (group, one) in asked {
        let at_hand = one.await.unwrap_or_else(|_| Err(not_asked()))?;
        if at_hand {
            here.push(group)
        } else {
            elsewhere.push(group)
        }
    }
    Ok(Reach {
        here: Part {
            groups: here,
            placement,
        },
        elsewhere,
    })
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

fn not_asked() -> Error {
    Error::Unavailable("a shard was not asked".into())
}

/// Merges the first pages of several shards into one page.
fn merge(query: &Query, ask: &ListRequest, pages: Vec<RowsRead>) -> Result<RowsRead, Error> {
    if let Some(order) = query.order() {
        let (rows, token) = ordered::merge(query, order, ask, pages)?;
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
    let is_full = rows.len() >= ask.size;
    let rows: Vec<RowRead> = rows.into_values().take(ask.size).collect();
    let last = rows
        .last()
        .and_then(|read| read.row.as_ref())
        .filter(|_| is_full);
    let token = match (last, cut) {
        (Some(last), _) => request::write_token(last).into(),
        (None, Some((_, token))) => token,
        (None, None) => Bytes::new(),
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
