//! Pages of rows in list order.
//!
//! A page token is the position of the last row that was read. So paging neither skips nor repeats a row that exists
//! throughout. A page reads at most [`LOOKED_AT_MAX`] rows: if few rows match and no index helps, the page ends early,
//! possibly empty, and the next one goes on from there.

use std::sync::Arc;

use mainstay_api::record::VisibilityRecord;
use mainstay_base::limits::LIST_PAGE_SIZE_MAX;
use mainstay_base::sometimes;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::ListSpace;
use prost::Message;

use crate::lists::cancellation::Cancellation;
use crate::lists::merged_rows::Moment;
use crate::lists::request::{LOOKED_AT_MAX, Part, RowPage, read_token, write_token};
use crate::node::Node;
use crate::state::slots::RowOwnership;

/// Reads a page of rows, and the token of the next one. Blocks.
pub(crate) fn row_page<R: Runtime>(
    node: &Node<R>,
    page: &RowPage<'_>,
    spaces: &[ListSpace],
    cancellation: &Cancellation,
) -> Result<(Vec<VisibilityRecord>, Vec<u8>), Error> {
    let position = read_token(page.token)?;
    let size = page.size.max(1);
    let lists = lists(node, page.namespace_id, page.part)?;
    let plan = lists.plan(page.query, spaces)?;
    let mut rows = lists.rows(&plan, spaces, position);

    let mut matching: Vec<VisibilityRecord> = Vec::new();
    let mut looked_at = 0;
    let mut bytes = 0;
    while let Some(row) = rows.next()? {
        cancellation.check()?;
        looked_at += 1;
        let is_match = page.query.matches(&row);
        if is_match {
            bytes += row.encoded_len();
        }

        let is_at_scan_limit = looked_at >= LOOKED_AT_MAX.get() || bytes > LIST_PAGE_SIZE_MAX.get();
        if is_at_scan_limit {
            sometimes!("lists: page ended at the scan limit");
        }
        let fills_page = is_match && matching.len() + 1 >= size;
        let next_page_token = (is_at_scan_limit || fills_page).then(|| write_token(&row));

        if is_match {
            matching.push(row);
        }
        if let Some(token) = next_page_token {
            return Ok((matching, token));
        }
    }

    // The list has ended, so there is no next page.
    Ok((matching, Vec::new()))
}

/// The lists of some shards at this moment.
pub(crate) fn lists<'a, R: Runtime>(
    node: &'a Node<R>,
    namespace_id: &str,
    part: &Part,
) -> Result<Moment<'a>, Error> {
    let shards = part
        .groups
        .iter()
        .map(|group| Ok((*group, node.shard(*group)?)))
        .collect::<Result<_, Error>>()?;
    Ok(Moment::of(
        shards,
        RowOwnership::by(Arc::clone(&part.placement)),
        namespace_id,
    ))
}
