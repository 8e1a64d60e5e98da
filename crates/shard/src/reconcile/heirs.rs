//! Which run of a workflow answers for a child that several of its runs have.
//!
//! A reset copies the children whose start is recorded to the new run, and the old run keeps its rows. Only one of these
//! runs may repair the child, or a lost one would begin twice. The links between the runs do not tell which: a run names
//! only the last reset that was made of it.

use std::collections::BTreeMap;

use mainstay_api::record::ChildRecord;
use mainstay_base::RunId;
use mainstay_engine::{EntityKey, Table};
use mainstay_storage::StorageError;

use crate::relatives::{Home, open_until_ns};

/// The children whose start any run of one workflow has recorded.
pub(super) struct Heirs {
    pub(super) parent: EntityKey,
    /// The runs that have a row of a child, by the id of that child's first run.
    holders: BTreeMap<String, Vec<Holder>>,
}

/// A run that has a row of a child.
struct Holder {
    run: RunId,
    open_until_ns: i64,
    has_heard_end: bool,
}

impl Heirs {
    /// Reads the rows of children in all runs of a workflow.
    pub(super) fn read(home: &Home<'_>) -> Result<Self, StorageError> {
        let mut child_rows = Vec::new();
        home.shard.rows_of(&home.entity, &mut |row| {
            if let (Table::Child, Some(run)) = (row.table, row.run) {
                child_rows.push((run, row));
            }
        })?;

        let mut holders = BTreeMap::<String, Vec<Holder>>::new();
        for (run, row) in child_rows {
            let child: Option<ChildRecord> = home.shard.record(&home.entity, &row)?;
            let recorded = child.filter(|child| !child.run_id.is_empty());
            let (Some(child), Some(record)) = (recorded, home.shard.run(&home.entity, run)?) else {
                continue;
            };

            holders.entry(child.run_id).or_default().push(Holder {
                run,
                open_until_ns: open_until_ns(&record),
                has_heard_end: child.closed.is_some(),
            });
        }

        Ok(Self {
            parent: home.entity.clone(),
            holders,
        })
    }

    /// The runs that have recorded this child's start.
    fn holders_of(&self, child: &ChildRecord) -> impl Iterator<Item = &Holder> {
        self.holders.get(&child.run_id).into_iter().flatten()
    }

    /// Whether a later run has the same child, and answers for it.
    pub(super) fn is_handed_on(&self, run: RunId, child: &ChildRecord) -> bool {
        let latest = self
            .holders_of(child)
            .max_by_key(|holder| holder.open_until_ns);
        latest.is_some_and(|latest| latest.run != run)
    }

    /// Whether any run has heard of a child's end. The report does not reach every run that has the child.
    pub(super) fn is_end_known(&self, child: &ChildRecord) -> bool {
        child.closed.is_some() || self.holders_of(child).any(|holder| holder.has_heard_end)
    }
}
