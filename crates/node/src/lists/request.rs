//! What a list is asked for, and the page tokens of lists in list order.

use std::cmp::Reverse;
use std::sync::Arc;

use mainstay_api::peer::{ReadRows, RowsRead, read_rows};
use mainstay_api::record::{SplitsRecord, VisibilityRecord};
use mainstay_base::{EntityKind, Knob};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::{ListPosition, ListSpace, METADATA_GROUP, Placement};
use mainstay_visibility::{FilterRules, Query};

use crate::node::Node;
use crate::routing::reads;
use crate::service::Namespace;

/// Which rows a list shows, and how its filter is parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListKind {
    Workflows,
    /// The targets of a batch job.
    Targets,
    Schedules,
    Batches,
    NexusOperations,
    Activities,
}

impl From<EntityKind> for ListKind {
    fn from(kind: EntityKind) -> Self {
        match kind {
            EntityKind::Workflow => Self::Workflows,
            EntityKind::Schedule => Self::Schedules,
            EntityKind::BatchJob => Self::Batches,
            EntityKind::NexusOperation => Self::NexusOperations,
            EntityKind::Activity => Self::Activities,
        }
    }
}

impl ListKind {
    /// The lists of the shards that a request of this kind searches, in the order in which they are shown.
    pub(crate) fn spaces(self, query: &Query) -> &'static [ListSpace] {
        match self {
            Self::Workflows => spaces_of(query),
            Self::Targets => &[ListSpace::Open, ListSpace::Closed],
            Self::Schedules => &[ListSpace::Schedules],
            Self::Batches => &[ListSpace::Batches],
            Self::NexusOperations => &[ListSpace::NexusOperations],
            Self::Activities => &[ListSpace::Activities],
        }
    }
}

/// A request for rows or counts of all shards.
#[derive(Clone)]
pub(crate) struct ListRequest {
    pub(crate) namespace: Namespace,
    pub(crate) lists: ListKind,
    pub(crate) filter: String,
    /// The namespace's rules for filters, once [`Self::with_current_rules`] has looked them up.
    pub(crate) rules: FilterRules,
    /// Where the page begins.
    pub(crate) token: Vec<u8>,
    pub(crate) size: usize,
    /// For the first page of an order that several nodes read: the time as of which open runs are compared. Otherwise
    /// 0.
    pub(crate) as_of_ns: i64,
}

impl ListRequest {
    pub(crate) fn new(namespace: &Namespace, lists: ListKind, filter: impl Into<String>) -> Self {
        Self {
            namespace: Arc::clone(namespace),
            lists,
            filter: filter.into(),
            rules: FilterRules::default(),
            token: Vec::new(),
            size: 0,
            as_of_ns: 0,
        }
    }

    /// The same request, for a page of `size` rows that begins at `token`.
    pub(crate) fn page(self, size: usize, token: Vec<u8>) -> Self {
        Self {
            token,
            size: size.max(1),
            ..self
        }
    }

    /// The same request, with every change of the namespace's rules that was acknowledged before this call. By outdated
    /// rules, a batch job could terminate workflows that its filter no longer finds. `counts` is as for [`Self::query`].
    pub(crate) async fn with_current_rules<R: Runtime>(
        mut self,
        node: &Node<R>,
        counts: bool,
    ) -> Result<Self, Error> {
        if !self.query_without_rules(counts)?.depends_on_rules() {
            return Ok(self);
        }

        Box::pin(reads::catch_up(node, METADATA_GROUP)).await?;
        let current = node.state().registry.by_id(&self.namespace.id);
        let namespace = current.as_ref().unwrap_or(&self.namespace);
        self.rules = FilterRules::in_force(&namespace.data, node.level().now());
        Ok(self)
    }

    /// Parses the filter for this kind of list: as that of a count if `counts` is set, and otherwise as that of a list.
    pub(crate) fn query(&self, counts: bool) -> Result<Query, Error> {
        self.query_without_rules(counts)?
            .with_rules(self.rules)
            .map_err(Error::InvalidArgument)
    }

    fn query_without_rules(&self, counts: bool) -> Result<Query, Error> {
        let filter = &self.filter;
        let custom = &self.namespace.search_attributes;
        let query = match self.lists {
            ListKind::Workflows if counts => Query::parse(filter, custom),
            ListKind::Workflows => Query::parse_list(filter, custom),
            ListKind::Targets if !self.token.is_empty() => Query::parse_begun(filter, custom),
            ListKind::Targets | ListKind::Batches => Query::parse_filter(filter, custom),
            ListKind::Schedules => Query::parse_schedules(filter, custom),
            ListKind::NexusOperations => Query::parse_operations(filter, custom, counts),
            ListKind::Activities => Query::parse_activities(filter, custom, counts),
        };
        query.map_err(Error::InvalidArgument)
    }

    /// The request as another node is sent it, with the table of slots that all shards must go by.
    pub(crate) fn to_wire(&self, placement: &Placement) -> ReadRows {
        let lists = match self.lists {
            ListKind::Workflows => read_rows::Lists::Workflows,
            ListKind::Targets => read_rows::Lists::Targets,
            ListKind::Schedules => read_rows::Lists::Schedules,
            ListKind::Batches => read_rows::Lists::Batches,
            ListKind::NexusOperations => read_rows::Lists::NexusOperations,
            ListKind::Activities => read_rows::Lists::Activities,
        };
        ReadRows {
            namespace_id: self.namespace.id.clone(),
            lists: lists as i32,
            filter: self.filter.clone(),
            token: self.token.clone().into(),
            size: self.size as u64,
            as_of_ns: self.as_of_ns,
            splits: Some(SplitsRecord {
                shards: placement.first_shards(),
                splits: placement.splits().to_vec(),
            }),
        }
    }
}

/// Some shards, and the table of slots that decides which of them shows a row.
#[derive(Clone)]
pub(crate) struct Part {
    pub(crate) groups: Vec<u32>,
    pub(crate) placement: Arc<Placement>,
}

/// The rows of a page.
pub(crate) fn rows(read: RowsRead) -> impl Iterator<Item = VisibilityRecord> {
    read.rows.into_iter().filter_map(|read| read.row)
}

const TOKEN_VERSION: u8 = 1;

/// How many rows one page may read.
pub(crate) const LOOKED_AT_MAX: Knob<usize> = Knob::new(
    "lists: rows scanned for a page",
    mainstay_shard::SCANNED_MAX,
    &[3, 16],
);

/// The lists of workflow executions, in the order in which they are shown.
const EXECUTIONS: [ListSpace; 2] = [ListSpace::Open, ListSpace::Closed];
const EVERYTHING: [ListSpace; 4] = [
    ListSpace::Open,
    ListSpace::Closed,
    ListSpace::Schedules,
    ListSpace::Batches,
];

/// The lists that a filter searches. A filter may ask for the rows of the server's own workflows, too.
pub(crate) fn spaces_of(query: &Query) -> &'static [ListSpace] {
    if query.shows_system() {
        &EVERYTHING
    } else {
        &EXECUTIONS
    }
}

/// A request for one page.
pub(crate) struct RowPage<'a> {
    pub(crate) namespace_id: &'a str,
    pub(crate) part: &'a Part,
    /// For the first page of an order: the time as of which open runs are compared, if another node chose it.
    pub(crate) as_of_ns: Option<i64>,
    pub(crate) query: &'a Query,
    pub(crate) token: &'a [u8],
    pub(crate) size: usize,
}

/// The position of a row in list order, like that of its key.
pub(crate) fn place(row: &VisibilityRecord) -> (ListSpace, Reverse<i64>, String) {
    let space = ListSpace::of(row);
    let time_ns = if space == ListSpace::Closed {
        row.close_ns
    } else {
        row.start_ns
    };
    (space, Reverse(time_ns), row.run_id.clone())
}

/// The token of the page after this row.
pub(crate) fn write_token(last: &VisibilityRecord) -> Vec<u8> {
    let (space, Reverse(time_ns), run_id) = place(last);
    let mut token = vec![TOKEN_VERSION, space as u8];
    token.extend_from_slice(&time_ns.to_be_bytes());
    token.extend_from_slice(run_id.as_bytes());
    token
}

/// The list and the position after which a page begins. None for the empty token of the first page.
pub(crate) fn read_token(token: &[u8]) -> Result<Option<(ListSpace, ListPosition)>, Error> {
    if token.is_empty() {
        return Ok(None);
    }

    let invalid = || Error::invalid("Invalid NextPageToken.");
    let (head, rest) = token.split_at_checked(2).ok_or_else(invalid)?;
    let (time, run_id) = rest.split_first_chunk::<8>().ok_or_else(invalid)?;
    let space = match head {
        [TOKEN_VERSION, 0] => ListSpace::Open,
        [TOKEN_VERSION, 1] => ListSpace::Closed,
        [TOKEN_VERSION, 2] => ListSpace::Schedules,
        [TOKEN_VERSION, 3] => ListSpace::Batches,
        [TOKEN_VERSION, 4] => ListSpace::NexusOperations,
        [TOKEN_VERSION, 5] => ListSpace::Activities,
        _ => return Err(invalid()),
    };
    let run_id = String::from_utf8(run_id.to_vec()).map_err(|_| invalid())?;
    let position = ListPosition {
        time_ns: i64::from_be_bytes(*time),
        run_id,
    };
    Ok(Some((space, position)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_the_place_of_a_row() {
        let row = VisibilityRecord {
            start_ns: 7,
            close_ns: 9,
            run_id: "r".into(),
            ..VisibilityRecord::default()
        };
        let (space, at) = read_token(&write_token(&row))
            .expect("reads")
            .expect("is there");
        assert_eq!(
            (space, at.time_ns, at.run_id.as_str()),
            (ListSpace::Closed, 9, "r")
        );
        assert_eq!(read_token(&[]), Ok(None));
        for garbage in [
            &b"x"[..],
            &[1, 9, 0, 0, 0, 0, 0, 0, 0, 0],
            &[9; 40],
            &[1, 0, 1],
        ] {
            assert!(read_token(garbage).is_err());
        }
    }
}
