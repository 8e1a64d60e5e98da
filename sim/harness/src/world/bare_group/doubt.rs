//! What the simulator has done to the rows of one replica, and the contract of a quarantine that follows from it.
//!
//! A replica that is known to be wrong applies nothing and serves nothing, also after a restart. Its rows are kept as
//! evidence before they are replaced, and they reach no other replica.

use std::sync::{Arc, Mutex};

use mainstay_base::sync::lock;
use mainstay_sim_node::bare_replica::BareGroup;
use mainstay_sim_runtime::{Disk, trace};

use super::machine::Rows;
use super::record::Record;

/// After so many inspections in quarantine, the batch that was being applied has ended and the quarantine is stored.
/// They are counted in place of the time, which also passes while a process is paused.
const SETTLED_AFTER_INSPECTIONS: u32 = 20;

/// The doubts about one replica. They outlive its processes.
pub struct Doubt {
    node: u64,
    disk: Arc<Disk>,
    record: Arc<Record>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// It lasts until the rows are replaced.
    damage: Option<Damage>,
    /// Set while the replica has a wrong row for which it was quarantined.
    conviction: Option<Conviction>,
    /// How often the rows were replaced.
    replacements: u64,
    /// What [`BareGroup::installs`] said when this process could last be read, and the replacements until then.
    last_readable: Option<(u64, u64)>,
    /// Whether the replica was seen in quarantine, or its rows were replaced, since this was last asked.
    was_blamed: bool,
}

/// Which row fails its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// One that every apply reads.
    HotRow,
    /// One that only a digest reads.
    ColdRow,
}

#[derive(Default)]
struct Conviction {
    inspections: u32,
    has_evidence: bool,
}

impl Doubt {
    pub fn new(node: u64, disk: Arc<Disk>, record: Arc<Record>) -> Self {
        Self {
            node,
            disk,
            record,
            state: Mutex::default(),
        }
    }

    fn rows(&self) -> Rows {
        Rows(self.disk.stored_state())
    }

    fn breach(&self, what: &str) {
        self.record
            .note_breach(format!("node {} {what}", self.node));
    }

    /// From now on the reads of a row fail, until the rows are replaced.
    pub fn set_damage(&self, damage: Damage) {
        trace::event(format!("node {}: a {damage:?} is damaged", self.node));
        lock(&self.state).damage = Some(damage);
    }

    pub fn damage(&self) -> Option<Damage> {
        lock(&self.state).damage
    }

    /// The replica has a wrong row, and was quarantined just now.
    pub fn convict(&self) {
        lock(&self.state).conviction.get_or_insert_default();
    }

    /// Whether the rows are damaged or have a row that no entry wrote.
    pub fn is_wrong(&self) -> bool {
        self.damage().is_some() || self.rows().mistake().is_some()
    }

    /// Returns whether the replica was seen in quarantine, or its rows were replaced, since the last call.
    pub fn take_blame(&self) -> bool {
        std::mem::take(&mut lock(&self.state).was_blamed)
    }

    /// Begins a new process. Returns whether the last one has died too soon to store its quarantine.
    pub fn begin_process(&self) -> bool {
        let mut state = lock(&self.state);
        state.last_readable = None;

        let has_wrong_row = self.rows().mistake().is_some();
        let Some(conviction) = state.conviction.as_mut().filter(|_| has_wrong_row) else {
            return false;
        };

        let inspections = std::mem::replace(&mut conviction.inspections, SETTLED_AFTER_INSPECTIONS);
        inspections < SETTLED_AFTER_INSPECTIONS
    }

    pub fn check_apply(&self) {
        let is_settled = lock(&self.state)
            .conviction
            .as_ref()
            .is_some_and(|conviction| conviction.inspections >= SETTLED_AFTER_INSPECTIONS);

        if is_settled && self.rows().mistake().is_some() {
            self.breach("applies entries to rows for which it was quarantined");
        }
    }

    pub fn note_evidence(&self) {
        if let Some(conviction) = &mut lock(&self.state).conviction {
            conviction.has_evidence |= self.rows().mistake().is_some();
        }
    }

    pub fn note_replaced(&self) {
        trace::event(format!("node {}: its rows are replaced", self.node));

        let mut state = lock(&self.state);
        state.damage = None;
        state.replacements += 1;
        state.was_blamed = true;

        if self.rows().mistake().is_some() {
            self.breach("was sent the wrong row of another replica");
        }

        // The evidence is taken before an install, so a quarantine that begins during one has none.
        let lacks_evidence = state.conviction.take().is_some_and(|conviction| {
            conviction.inspections >= SETTLED_AFTER_INSPECTIONS && !conviction.has_evidence
        });
        if lacks_evidence {
            self.breach("has replaced its wrong rows without keeping them as evidence");
        }
    }

    /// Asks a running replica what its node would ask before it reads the rows or takes a command.
    pub fn inspect(&self, group: &BareGroup) {
        let mut state = lock(&self.state);
        state.was_blamed |= group.quarantined().is_some();
        if let Some(conviction) = &mut state.conviction {
            conviction.inspections += 1;
        }

        let rows = self.rows();
        let is_known_wrong = state.conviction.is_some() && rows.mistake().is_some();
        let is_dormant = rows.is_empty() && group.metrics().applied.is_some();
        let serves = group.installs().is_some() || group.leadership().leading;
        if serves && is_known_wrong {
            self.breach("serves rows for which it was quarantined");
        }
        if serves && is_dormant {
            self.breach("serves though its rows were deleted");
        }

        // A long read trusts its rows if this number is the same before and after it.
        if let Some(installs) = group.installs() {
            let replacements = state.replacements;
            let before = state.last_readable.replace((installs, replacements));
            if before.is_some_and(|before| before.0 == installs && before.1 != replacements) {
                self.breach("does not tell its readers that its rows were replaced");
            }
        }
    }
}
