//! Counts rows. If a filter asks only for types and statuses, counters and the index are enough. Otherwise every row
//! that the plan finds is read.

use std::collections::BTreeMap;

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::workflowservice::v1::CountWorkflowExecutionsResponse;
use mainstay_api::temporal::workflowservice::v1::count_workflow_executions_response::AggregationGroup;
use mainstay_engine::Error;
use mainstay_shard::ListSpace;
use mainstay_visibility::plan::{Access, Point};
use mainstay_visibility::{Query, Tally};

use crate::lists::cancellation::Cancellation;
use crate::lists::merged_rows::Moment;
use crate::lists::request::ListKind;

/// How many rows a count may read. A count has no pages, so it is refused beyond that.
pub(crate) const COUNTED_MAX: usize = 5_000_000;

/// How many groups a count may have. All of them are in memory until the count is done.
const GROUPS_MAX: usize = 10_000;

/// Counts by group.
#[derive(Default)]
struct Groups {
    count: i64,
    /// Statuses in the order of their numbers, as in Temporal's store. Other groups by value.
    by_value: BTreeMap<(i32, Vec<u8>), AggregationGroup>,
    /// Whether there were too many groups.
    overflowed: bool,
}

impl Groups {
    /// Counts a row. Returns false if its group is one too many.
    fn add(&mut self, query: &Query, row: &VisibilityRecord) -> bool {
        self.count += 1;
        if query.group_by().is_none() {
            return true;
        }

        // A row with a list counts in the group of each item.
        for value in query.group_values(row) {
            let key = (query.group_rank(row), value.data.to_vec());
            if self.by_value.len() >= GROUPS_MAX && !self.by_value.contains_key(&key) {
                self.overflowed = true;
                return false;
            }

            let group = || AggregationGroup {
                group_values: vec![value],
                count: 0,
            };
            self.by_value.entry(key).or_insert_with(group).count += 1;
        }
        true
    }

    /// An error if there were too many groups.
    fn check(&self) -> Result<(), Error> {
        if !self.overflowed {
            return Ok(());
        }
        let why = "group by what has fewer values, or ask for fewer rows";
        Err(too_much(format!("more than {GROUPS_MAX} groups: {why}")))
    }
}

/// Counts the rows of some shards. Blocks.
pub(crate) fn count(
    lists: &Moment<'_>,
    query: &Query,
    listed: ListKind,
    spaces: &[ListSpace],
    cancellation: &Cancellation,
) -> Result<CountWorkflowExecutionsResponse, Error> {
    let mut groups = Groups::default();
    // A filter has a tally if it asks only for types and statuses, so that no row need be read.
    match query.tally() {
        // Until a split has cleaned up, the lists are not whole: two shards have index entries for some rows, and those
        // do not tell their slot. A count by type would then find them twice.
        Some(tally)
            if listed == ListKind::Workflows && (tally.types.is_empty() || lists.is_whole()) =>
        {
            count_by_status(lists, query, &tally, &mut groups)?;
        }
        tally => {
            // A batch job needs the number of its targets once, whatever that costs. And a split must not make a count
            // fail that would otherwise read no rows.
            let must_not_be_refused =
                listed == ListKind::Targets || (listed == ListKind::Workflows && tally.is_some());
            let max = if must_not_be_refused {
                usize::MAX
            } else {
                COUNTED_MAX
            };
            visit_matching(lists, query, spaces, cancellation, max, &mut |row| {
                groups.add(query, row)
            })?;
            groups.check()?;
        }
    }
    Ok(CountWorkflowExecutionsResponse {
        count: groups.count,
        groups: groups.by_value.into_values().collect(),
    })
}

/// Counts without reading rows: from the counters of statuses, or from the index if the filter also names types.
fn count_by_status(
    lists: &Moment<'_>,
    query: &Query,
    tally: &Tally,
    groups: &mut Groups,
) -> Result<(), Error> {
    let mut by_status = BTreeMap::new();
    if tally.types.is_empty() {
        by_status = lists.counts()?;
        by_status.retain(|status, _| tally.counts(*status));
    } else {
        for (status, posting) in tally.postings() {
            let access = Access::Points(vec![Point::Posting(posting)]);
            let count = lists.count(&access, &[ListSpace::Open, ListSpace::Closed], usize::MAX)?;
            *by_status.entry(status).or_default() += count as i64;
        }
    }

    for (status, count) in by_status.into_iter().filter(|(_, count)| *count > 0) {
        groups.count += count;
        if query.group_by().is_some() {
            let value = Query::status_group(status);
            let group = AggregationGroup {
                group_values: vec![value.clone()],
                count,
            };
            groups.by_value.insert((status, value.data.to_vec()), group);
        }
    }
    Ok(())
}

/// Refuses a count with an error that clients do not retry. They would retry RESOURCE_EXHAUSTED for seconds, in vain.
fn too_much(message: String) -> Error {
    Error::InvalidArgument(message)
}

/// Visits the rows that match, until `visit` returns false. It fails once it has looked at more than `max` rows.
fn visit_matching(
    lists: &Moment<'_>,
    query: &Query,
    spaces: &[ListSpace],
    cancellation: &Cancellation,
    max: usize,
    visit: &mut dyn FnMut(&VisibilityRecord) -> bool,
) -> Result<(), Error> {
    let plan = lists.plan(query, spaces)?;
    let mut rows = lists.rows(&plan, spaces, None);
    let mut looked_at = 0;
    while let Some(row) = rows.next()? {
        cancellation.check()?;
        looked_at += 1;
        if looked_at > max {
            let why = format!(
                "the count would look at more than {max} rows: no index helps with this filter"
            );
            return Err(too_much(why));
        }
        if query.matches(&row) && !visit(&row) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_of_too_many_groups_is_refused_for_good() {
        let query =
            Query::parse::<i32>("GROUP BY WorkflowType", &BTreeMap::new()).expect("is good");
        let mut groups = Groups::default();
        let row = |number| VisibilityRecord {
            workflow_type: format!("T{number}"),
            ..VisibilityRecord::default()
        };
        assert!((0..GROUPS_MAX).all(|number| groups.add(&query, &row(number))));
        assert_eq!(groups.check(), Ok(()));
        assert!(groups.add(&query, &row(0)), "its group is held");
        assert!(!groups.add(&query, &row(GROUPS_MAX)));
        let Err(Error::InvalidArgument(message)) = groups.check() else {
            panic!("clients would repeat it")
        };
        assert!(message.starts_with("more than 10000 groups"), "{message}");
    }
}
