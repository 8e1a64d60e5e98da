//! Page tokens of histories: opaque to clients, bound to a run and a direction.

use bytes::Bytes;
use mainstay_node::service::HistoryPosition;

use crate::status::{CallResult, invalid};
use crate::token::Seal;

/// The content of a page token: a [`HistoryPosition`] and the direction of the read.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Page {
    /// As [`HistoryPosition::marked_run_id`] gives it.
    #[prost(string, tag = "1")]
    run_id: String,
    #[prost(int64, tag = "2")]
    event_id: i64,
    #[prost(int64, tag = "3")]
    until_event_id: i64,
    #[prost(bool, tag = "4")]
    wait: bool,
    #[prost(bool, tag = "5")]
    reverse: bool,
}

/// A token for the next page; empty at the end.
pub(crate) fn write(seal: Seal, next: Option<HistoryPosition>, reverse: bool) -> Bytes {
    let Some(next) = next else {
        return Bytes::new();
    };

    let page = Page {
        run_id: next.marked_run_id(),
        event_id: next.event_id,
        until_event_id: next.until_event_id,
        wait: next.wait,
        reverse,
    };
    seal.close(&page).into()
}

/// The position that a page token stands for, or `None` for the first page. `open` unseals the token. `run_id` is the
/// request's, and empty for the current run.
///
/// # Errors
/// If the token is not ours, or is for another run or direction.
pub(crate) fn read(
    open: impl FnOnce(&[u8]) -> Option<Page>,
    token: &[u8],
    run_id: &str,
    reverse: bool,
) -> CallResult<Option<HistoryPosition>> {
    if token.is_empty() {
        return Ok(None);
    }

    let page = open(token).filter(|page| page.reverse == reverse);
    let Page {
        run_id: marked_run_id,
        event_id,
        until_event_id,
        wait,
        ..
    } = page.ok_or_else(|| invalid("Invalid NextPageToken."))?;
    // A "marked" run id has a suffix if the previous page ended inside a batch of events.
    let position = HistoryPosition {
        event_id,
        until_event_id,
        wait,
        ..HistoryPosition::default()
    }
    .with_marked_run_id(marked_run_id);

    if !run_id.is_empty() && run_id != position.run_id {
        return Err(invalid(
            "RunId in the request does not match the NextPageToken.",
        ));
    }
    Ok(Some(position))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_survives_and_is_bound_to_run_and_direction() {
        let seal = Seal::new("c");
        let open = |token: &[u8]| seal.open(token);
        for inside_batch in [false, true] {
            let at = HistoryPosition {
                run_id: "r1".into(),
                event_id: 7,
                until_event_id: 12,
                wait: true,
                inside_batch,
            };
            let token = write(seal, Some(at.clone()), false);
            assert_eq!(read(open, &token, "r1", false).unwrap(), Some(at.clone()));
            assert_eq!(read(open, &token, "", false).unwrap(), Some(at));
        }
        let at = HistoryPosition {
            run_id: "r1".into(),
            ..HistoryPosition::default()
        };
        let token = write(seal, Some(at), false);
        assert!(read(open, &token, "r2", false).is_err());
        assert!(read(open, &token, "r1", true).is_err());
        assert!(read(open, b"garbage", "r1", false).is_err());
        assert_eq!(read(open, b"", "r1", false).unwrap(), None);
        assert!(write(seal, None, false).is_empty());
    }
}
