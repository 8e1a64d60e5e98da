//! Lists in an order that the filter asks for: reads them, merges pages of several shards, and encodes page tokens.

use mainstay_api::peer::RowsRead;
use mainstay_api::record::VisibilityRecord;
use mainstay_base::sometimes;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::{ListSpace, OrderedPosition, PageError};
use mainstay_visibility::{Best, Order, Query};
use prost::Message;

use crate::lists::cancellation::Cancellation;
use crate::lists::page;
use crate::lists::request::{self, ListRequest, RowPage};
use crate::node::Node;
use crate::unreadable;

const TOKEN_VERSION: u8 = 3;

/// Reads a page in an order, and the token of the next one. Blocks.
pub(crate) fn ordered_page<R: Runtime>(
    node: &Node<R>,
    page: &RowPage<'_>,
    order: &Order,
    spaces: &[ListSpace],
    cancellation: &Cancellation,
) -> Result<(Vec<VisibilityRecord>, Vec<u8>), Error> {
    let position = read_token(page.token)?;
    let lists = page::lists(node, page.namespace_id, page.part)?;
    let plan = lists.plan(page.query, spaces)?;
    let (rows, end) = lists
        .ordered(page, order, &plan, spaces, position.as_ref(), cancellation)
        .map_err(refusal)?;
    Ok((rows, end.map(|end| write_token(&end)).unwrap_or_default()))
}

fn refusal(error: PageError) -> Error {
    match error {
        PageError::Storage(error) => unreadable(error),
        PageError::Cancelled => Cancellation::error(),
        PageError::Position => invalid_token(),
        // Clients retry RESOURCE_EXHAUSTED for seconds, but this filter is refused every time. Temporal refuses every
        // order this way.
        PageError::TooMany(message) => Error::InvalidArgument(message),
    }
}

fn invalid_token() -> Error {
    Error::invalid("Invalid NextPageToken.")
}

/// The token of the page that begins after this position.
pub(crate) fn write_token(end: &OrderedPosition) -> Vec<u8> {
    let mut token = vec![TOKEN_VERSION];
    token.extend(end.encode_to_vec());
    token
}

/// The position after which a page begins. None for the empty token of the first page.
pub(crate) fn read_token(token: &[u8]) -> Result<Option<OrderedPosition>, Error> {
    match token {
        [] => Ok(None),
        [TOKEN_VERSION, end @ ..] => OrderedPosition::decode(end)
            .map(Some)
            .map_err(|_| invalid_token()),
        _ => Err(invalid_token()),
    }
}

/// Merges the first pages of several shards into one page. All of them were read as of the same time.
/// Returns its rows and the token of the next page, which is empty if there is none.
pub(crate) fn merge(
    query: &Query,
    order: &Order,
    list: &ListRequest,
    pages: Vec<RowsRead>,
) -> Result<(Vec<VisibilityRecord>, Vec<u8>), Error> {
    let position = read_token(&list.token)?;
    let as_of_ns = position
        .as_ref()
        .map_or(list.as_of_ns, OrderedPosition::as_of_ns);

    // A shard's rows after the end of its page are not known. So the merged page ends at the first of these ends.
    let mut cut: Option<OrderedPosition> = None;
    let scan = query.ordered_scan();
    for page in &pages {
        if let Some(end) = read_token(&page.token)?
            && cut
                .as_ref()
                .is_none_or(|nearest| end.compare(nearest, scan.as_ref()).is_lt())
        {
            cut = Some(end);
        }
    }

    let mut best = Best::new(
        order,
        as_of_ns,
        position.as_ref().map_or(&[], OrderedPosition::key),
        list.size,
    );
    let place = |row: &VisibilityRecord| OrderedPosition::of(query, order, row, as_of_ns);
    let is_before_cut = |row: &VisibilityRecord| {
        cut.as_ref()
            .is_none_or(|cut| place(row).compare(cut, scan.as_ref()).is_le())
    };
    for row in pages.into_iter().flat_map(request::rows) {
        if is_before_cut(&row) {
            best.add(row);
        }
    }
    sometimes!("lists: ordered pages of several nodes merged");

    let is_full = best.is_full();
    let rows = best.page();
    let end = match rows.last().map(place) {
        Some(last) if is_full => Some(last),
        // The next page may go by the sort key alone, so the position's key must not be before the last row shown.
        Some(last) => cut.map(|cut| cut.covering(last)),
        None => cut,
    };
    Ok((rows, end.map(|end| write_token(&end)).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_of_too_many_rows_is_refused_for_good() {
        let refused = refusal(PageError::TooMany("too many".into()));
        assert_eq!(
            refused,
            Error::InvalidArgument("too many".into()),
            "clients would repeat others"
        );
    }
}
