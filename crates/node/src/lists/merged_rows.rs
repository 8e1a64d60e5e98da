//! Rows of several shards in list order.
//!
//! The plan for a filter is chosen once, from what the indexes hold now. Then each shard has a cursor, and the newest
//! row of all cursors comes next. Whether a row matches the filter is decided by the caller.

use std::collections::{BTreeMap, VecDeque};

use mainstay_api::record::VisibilityRecord;
use mainstay_engine::Error;
use mainstay_shard::{
    Cursor, ListPosition, ListSpace, Lists, OrderedPage, OrderedPosition, OrderedRows, PageError,
    Section, Shard,
};
use mainstay_visibility::plan::{Access, Plan, Span};
use mainstay_visibility::{Order, Query};

use crate::lists::cancellation::Cancellation;
use crate::lists::request::RowPage;
use crate::state::slots::RowOwnership;
use crate::unreadable;

/// Where the next page of a list begins.
pub(crate) type Position = Option<(ListSpace, ListPosition)>;

/// The lists of several shards at one moment.
pub(crate) struct Moment<'a> {
    groups: Vec<u32>,
    /// In the order of the groups.
    lists: Vec<Lists<'a>>,
    /// Which shard shows a row that two of them have during a split.
    ownership: RowOwnership,
    namespace_id: String,
}

impl<'a> Moment<'a> {
    pub(crate) fn of(
        shards: Vec<(u32, &'a Shard)>,
        ownership: RowOwnership,
        namespace_id: &str,
    ) -> Self {
        let (groups, lists) = shards
            .into_iter()
            .map(|(group, shard)| (group, shard.lists()))
            .unzip();
        Self {
            groups,
            lists,
            ownership,
            namespace_id: namespace_id.to_string(),
        }
    }

    /// Whether each row is in one of these shards only. Then the counts of the indexes are right.
    pub(crate) fn is_whole(&self) -> bool {
        self.groups
            .iter()
            .all(|group| self.ownership.moved_from(*group).is_empty())
    }

    /// The plan for a filter of workflow executions.
    pub(crate) fn plan(&self, query: &Query, spaces: &[ListSpace]) -> Result<Plan, Error> {
        let is_indexed = spaces
            .iter()
            .all(|space| matches!(space, ListSpace::Open | ListSpace::Closed));
        if !is_indexed {
            return Ok(Plan::scan(query.status()));
        }

        // The planner's callback cannot fail, so an error is kept until the plan is made.
        let mut failed = None;
        let plan = query.plan(&mut |access, max| {
            self.count(access, spaces, max).unwrap_or_else(|error| {
                failed = Some(error);
                max
            })
        });
        failed.map_or(Ok(plan), Err)
    }

    /// How many rows an access path finds, counted up to `max`.
    pub(crate) fn count(
        &self,
        access: &Access,
        spaces: &[ListSpace],
        max: usize,
    ) -> Result<usize, Error> {
        let mut count = 0;
        for space in spaces.iter().copied() {
            for lists in &self.lists {
                let section = Section {
                    namespace_id: &self.namespace_id,
                    space,
                    access,
                    span: Span::ALL,
                };
                count += lists
                    .count(&section, max.saturating_sub(count))
                    .map_err(unreadable)?;
                if count >= max {
                    return Ok(count);
                }
            }
        }
        Ok(count)
    }

    /// How many workflow executions have each status.
    pub(crate) fn counts(&self) -> Result<BTreeMap<i32, i64>, Error> {
        let mut totals = BTreeMap::new();
        for (group, lists) in self.groups.iter().zip(&self.lists) {
            for (status, count) in lists
                .counts(&self.namespace_id, self.ownership.moved_from(*group))
                .map_err(unreadable)?
            {
                *totals.entry(status).or_default() += count;
            }
        }
        Ok(totals)
    }

    /// Whether the shard at position `number` is the one that shows a row. While a shard is split, another may have the row too.
    fn has(&self, number: usize, row: &VisibilityRecord) -> bool {
        self.groups
            .get(number)
            .is_some_and(|group| self.ownership.has(*group, row))
    }

    /// Reads a page in the order that a filter's `ORDER BY` asks for, from all these shards. It begins after
    /// `position`.
    pub(crate) fn ordered(
        &self,
        page: &RowPage<'_>,
        order: &Order,
        plan: &Plan,
        spaces: &[ListSpace],
        position: Option<&OrderedPosition>,
        cancellation: &Cancellation,
    ) -> Result<OrderedRows, PageError> {
        let page = OrderedPage {
            namespace_id: &self.namespace_id,
            query: page.query,
            order,
            plan,
            spaces,
            position,
            as_of_ns: page.as_of_ns,
            size: page.size,
            has: &|number, row| self.has(number, row),
            is_cancelled: &|| cancellation.check().is_err(),
        };
        page.read(&self.lists)
    }

    /// The rows that a plan finds, in those lists that the plan does not exclude.
    pub(crate) fn rows<'b>(
        &'b self,
        plan: &'b Plan,
        spaces: &[ListSpace],
        position: Position,
    ) -> Rows<'b> {
        // The lists before the one in which the page begins were read for earlier pages.
        let begun = position.as_ref().map(|(space, _)| *space);
        let wanted = |space: &ListSpace| {
            !space.is_excluded(plan) && begun.is_none_or(|begun| *space >= begun)
        };
        let spaces = spaces.iter().copied().filter(wanted).collect();
        Rows {
            moment: self,
            plan,
            spaces,
            position,
            cursors: Vec::new(),
        }
    }
}

/// Rows in list order: one list after the other.
pub(crate) struct Rows<'a> {
    moment: &'a Moment<'a>,
    plan: &'a Plan,
    /// Lists that are not read yet.
    spaces: VecDeque<ListSpace>,
    position: Position,
    cursors: Vec<Cursor<'a>>,
}

impl Rows<'_> {
    /// The next row. None at the end of the last list.
    pub(crate) fn next(&mut self) -> Result<Option<VisibilityRecord>, Error> {
        loop {
            let Some(number) = self.first_cursor() else {
                let has_another_list = self.begin_next()?;
                if !has_another_list {
                    return Ok(None);
                }
                continue;
            };

            if let Some(row) = self.cursors[number].take().map_err(unreadable)?
                && self.moment.has(number, &row)
            {
                return Ok(Some(row));
            }
        }
    }

    /// The position of the cursor whose next row comes first in list order. None if all are at their end.
    fn first_cursor(&self) -> Option<usize> {
        let cursors = self.cursors.iter().enumerate();
        let heads = cursors.filter_map(|(number, cursor)| Some((cursor.peek()?, number)));
        heads.min().map(|(_, number)| number)
    }

    /// Opens a cursor in each shard on the next list, such as that of the closed runs after that of the open ones.
    /// Returns false if no list is left.
    fn begin_next(&mut self) -> Result<bool, Error> {
        let Some(space) = self.spaces.pop_front() else {
            return Ok(false);
        };

        // The page's position applies only to the list in which it lies.
        let at = self
            .position
            .take()
            .filter(|(begun, _)| *begun == space)
            .map(|(_, at)| at);
        let span = space.span(self.plan);
        let section = Section {
            namespace_id: &self.moment.namespace_id,
            space,
            access: &self.plan.access,
            span,
        };
        let cursors = self
            .moment
            .lists
            .iter()
            .map(|lists| lists.cursor(&section, at.as_ref()));
        self.cursors = cursors.collect::<Result<_, _>>().map_err(unreadable)?;
        Ok(true)
    }
}
