//! What the stores must hold. The model is their in-memory form, which the simulator uses, so this also shows that a
//! real crash leaves nothing that a simulated one could not.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use mainstay_storage::{LogBounds, LogStore, MemoryLog, MemoryState, StateStore, StateView};

pub const GROUPS: u32 = 3;
/// Each batch of the state sets this row to its number, as a shard writes its applied position.
pub const POSITION: &[u8] = b"position";

/// A value, which prints as its length and a hash.
#[derive(PartialEq, Eq)]
struct Value(Bytes);

impl std::fmt::Debug for Value {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}#{:04x}", self.0.len(), hash(&self.0) as u16)
    }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// All that a log has of one group.
#[derive(Debug, PartialEq, Eq)]
pub struct Group {
    bounds: LogBounds,
    vote: Option<Value>,
    committed: Option<Value>,
    entries: Vec<(u64, Value)>,
}

pub fn groups(log: &dyn LogStore) -> Vec<Group> {
    let group = |group| {
        let entries = log
            .entries(group, 0..u64::MAX)
            .expect("the entries can be read");
        Group {
            bounds: log.bounds(group).expect("the bounds can be read"),
            vote: log.vote(group).expect("the vote can be read").map(Value),
            committed: log
                .committed(group)
                .expect("the committed position can be read")
                .map(Value),
            entries: entries
                .into_iter()
                .map(|(index, entry)| (index, Value(entry)))
                .collect(),
        }
    };
    (0..GROUPS).map(group).collect()
}

/// All that a state has.
#[derive(Debug, PartialEq, Eq)]
pub struct Rows(Vec<(String, Value)>);

pub fn rows(state: &dyn StateView) -> Rows {
    let mut rows = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        rows.push((
            String::from_utf8_lossy(key).into_owned(),
            Value(Bytes::copy_from_slice(value)),
        ));
        true
    };
    state
        .scan(b"", b"\xff", &mut visit)
        .expect("the rows can be read");
    for (key, value) in &rows {
        assert!(
            state
                .get(key.as_bytes())
                .expect("a row can be read")
                .as_ref()
                == Some(&value.0),
            "{key} differs"
        );
    }
    Rows(rows)
}

fn position(row: Option<Bytes>) -> u64 {
    row.map_or(0, |row| {
        u64::from_be_bytes(row.as_ref().try_into().expect("a position has eight bytes"))
    })
}

#[derive(Default)]
pub struct Model {
    pub log: MemoryLog,
    pub state: MemoryState,
}

impl Model {
    /// The number of the state's last batch.
    pub fn position(&self) -> u64 {
        position(self.state.get(POSITION).expect("memory does not fail"))
    }

    /// The state has said that this position would survive a crash, and a node would purge its log up to there.
    pub fn persisted(&self, row: Option<Bytes>) {
        let (said, flushed) = (
            position(row),
            self.position() - self.state.unflushed() as u64,
        );
        println!("persisted {said}");
        assert!(
            (flushed..=self.position()).contains(&said),
            "{said} is persisted, after a flush of {flushed}"
        );
        self.state.flush_some((said - flushed) as usize);
    }

    /// Checks that each store has all that was durable, and then whole batches in order. From now on all that they have
    /// counts as durable, since a node acts on it.
    pub fn recovered(&self, log: &[Group], state: &Rows) {
        let (unsynced, unflushed) = (self.log.unsynced(), self.state.unflushed());
        let Some(of_log) = (0..=unsynced).find(|kept| groups(&self.log.after_crash(*kept)) == log)
        else {
            let synced = groups(&self.log.after_crash(0));
            panic!(
                "the log has\n{log:?}\nbut this was synced, before {unsynced} more batches:\n{synced:?}"
            );
        };
        let Some(of_state) =
            (0..=unflushed).find(|kept| rows(&self.state.after_crash(*kept)) == *state)
        else {
            let flushed = rows(&self.state.after_crash(0));
            panic!(
                "the state has\n{state:?}\nbut this was flushed, before {unflushed} more batches:\n{flushed:?}"
            );
        };
        self.log.crash_keeping(of_log);
        self.state.crash_keeping(of_state);
        let content = hash(&format!("{log:?} {state:?}"));
        println!(
            "recovered {of_log} of {unsynced} unsynced and {of_state} of {unflushed} unflushed batches: {content:x}"
        );
    }

    /// Checks open stores.
    pub fn compare(&self, log: &dyn LogStore, state: &dyn StateStore) {
        assert_eq!(
            groups(log),
            groups(&self.log),
            "the log differs from its model"
        );
        assert_eq!(
            rows(state),
            rows(&self.state),
            "the state differs from its model"
        );
    }
}
