//! Discards an entry that fails in apply, and makes sure that all replicas did the same.
//!
//! Whether an entry fails can depend on the binary, and on one replica's rows. So a discard is *unconfirmed* at first, and the entities
//! that the entry names take no command. Then the leader logs its verdict (`ConfirmDiscards`). A replica whose own discards differ from it
//! has diverged, and stops. A replay of a log looks ahead for verdicts, so that a binary with a fix gives the same rows.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bytes::Bytes;
use mainstay_api::log::{ConfirmDiscards, Entry, Reply, command::Op};
use mainstay_api::record::{DiscardedEntry, DiscardsRecord, EntityName, SetAsideRecord};
use mainstay_api::wire::decode_stored;
use mainstay_base::{Failpoint, Reason, Slot, sometimes};
use mainstay_engine::{EntityKey, Error};
use mainstay_storage::{StateView, StorageError};
use prost::Message;

use super::entities::{self, key};
use super::suspended::is_background;
use crate::apply::{Effect, EntryOutcome, Pass};
use crate::overlay::Overlay;
use crate::{Shard, corrupt, decode_or_default, outcomes};

/// What the row is called if it does not decode.
const WHAT: &str = "the discarded entries";
/// The reason of a discard is cut to this many characters.
const REASON_LENGTH_MAX: usize = 300;
/// The protobuf tag of a command's field `confirm_discards`. An entry without these bytes is no verdict.
const VERDICT_TAG: [u8; 2] = [0x82, 0x14];

/// An entry that failed on this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discard {
    /// Its index in the log.
    pub index: u64,
    /// The panic or the error. None if it was not tried, since a later verdict was known.
    pub reason: Option<String>,
    /// The entities whose part of it fails.
    pub culprits: Vec<EntityKey>,
    /// Whether the server proposed it by itself, and will do so again.
    pub is_background: bool,
}

/// The indexes that an encoded entry confirms as discarded. It is cheap for most other entries, which it does not decode.
#[must_use]
pub fn confirmed_by(entry: &[u8]) -> Vec<u64> {
    let decoded = entry
        .windows(2)
        .any(|bytes| bytes == VERDICT_TAG)
        .then(|| decode_stored::<Entry>(Bytes::copy_from_slice(entry)).ok());
    match decoded.flatten().and_then(|entry| entry.command?.op) {
        Some(Op::ConfirmDiscards(verdict)) => verdict.indexes,
        _ => Vec::new(),
    }
}

impl Shard {
    /// Tells the shard that another release has written its log up to this index. That release may have applied and
    /// acknowledged an entry which fails in this one, so such an entry stops the replica instead of being discarded.
    #[must_use]
    pub fn inheriting(self, inherited_through: u64) -> Self {
        Self {
            inherited_through,
            ..self
        }
    }

    /// Has the shard discard these entries of a replayed log, whether they fail today or not. See [`confirmed_by`].
    #[must_use]
    pub fn discarding(self, known_discards: BTreeSet<u64>) -> Self {
        Self {
            known_discards,
            ..self
        }
    }

    /// Has a failed entry fail its batch instead of being discarded. This is for the log of another cluster, which may have
    /// acknowledged that entry.
    #[must_use]
    pub fn strict(self) -> Self {
        Self {
            is_strict: true,
            ..self
        }
    }

    /// Enables fault injection.
    #[must_use]
    pub fn with_failpoint(self, failpoint: Failpoint) -> Self {
        Self { failpoint, ..self }
    }

    /// The entries that were discarded, in a view of the shard's store.
    ///
    /// # Errors
    /// If the view fails or holds bytes that do not decode.
    pub fn discards_in(&self, view: &dyn StateView) -> Result<DiscardsRecord, StorageError> {
        discards(&Overlay::new(self.keys(), view))
    }

    /// Like [`Self::discards_in`], in the store as it is now.
    ///
    /// # Errors
    /// As [`Shard::discards_in`].
    pub fn discards(&self) -> Result<DiscardsRecord, StorageError> {
        self.discards_in(self.store())
    }

    /// Records an entry as discarded, in place of applying it. The discard is unconfirmed until the leader logs that it
    /// has discarded the entry too. `reason` is why it failed, or None if it is known to be discarded and was not
    /// tried.
    ///
    /// The rows that this writes do not depend on why or where the entry failed, so they are equal on all replicas that
    /// discard it.
    pub(crate) fn discard(
        &self,
        pass: &mut Pass<'_>,
        index: u64,
        entry: Entry,
        reason: Option<&String>,
    ) -> Result<EntryOutcome, StorageError> {
        // Entries up to `inherited_through` were written by another release. One that fails here stops the replica.
        if let Some(reason) = reason.filter(|_| index <= self.inherited_through) {
            return Err(StorageError::TooNew(format!(
                "entry {index} of the log fails in this release ({reason:?}), and the release that ran here before may have acknowledged \
                 it; nothing is lost: start that release, stop it in order, and report this as a bug"
            )));
        }

        // An older feature level has no discards, and a strict shard is set to fail instead of discarding an entry.
        // There the failure is an error.
        if !pass.has_fault_isolation() || (self.is_strict && reason.is_some()) {
            return Err(corrupt(
                "an entry of the log",
                reason.map_or("it was discarded", String::as_str),
            ));
        }

        let command = entry.command.clone().unwrap_or_default();
        let named = entities::named_by(&pass.overlay, &command)?;
        // The culprits are the entities to blame for the failure, which are later set aside.
        let culprits = if reason.is_some() {
            self.culprits(pass, index, &entry, &named)?
        } else {
            Vec::new()
        };

        let name = |EntityKey {
                        namespace_id,
                        workflow_id,
                    }| EntityName {
            namespace_id,
            workflow_id,
        };
        sometimes!("isolation: entry discarded");
        pass.discards.unconfirmed.push(DiscardedEntry {
            index,
            entities: named.into_iter().map(name).collect(),
        });
        write(pass);

        let reply = Err(Error::Discarded);
        outcomes::remember(&mut pass.overlay, &entry.command_id, &reply);

        let reason = reason.map(|reason| reason.chars().take(REASON_LENGTH_MAX).collect());
        let discard = Discard {
            index,
            reason,
            culprits,
            is_background: is_background(&command),
        };
        Ok(EntryOutcome {
            reply,
            effects: vec![Effect::Discarded(Box::new(discard))],
        })
    }

    /// Finds the entities to blame for a failed entry among those that it names, by trying each one's part of the
    /// command alone on a copy of the pass. The culprits are later set aside, so that their timers, messages and tasks
    /// wait.
    fn culprits(
        &self,
        pass: &Pass<'_>,
        index: u64,
        entry: &Entry,
        named: &BTreeSet<EntityKey>,
    ) -> Result<Vec<EntityKey>, StorageError> {
        let mut culprits = Vec::new();
        for entity in named.iter().filter(|_| named.len() > 1) {
            let mut part = entry.clone();
            entities::retain(
                &pass.overlay,
                part.command.get_or_insert_default(),
                &mut |other| Ok(other == *entity),
            )?;
            if guard(&mut pass.clone(), |pass| {
                self.apply_entry(pass, index, part)
            })?
            .is_err()
            {
                culprits.push(entity.clone());
            }
        }

        if culprits.is_empty() {
            // The entry names one entity, or its parts fail only together. Blame the first: if the rest fails again,
            // the next one is blamed then.
            culprits.extend(named.first().cloned());
        }
        Ok(culprits)
    }
}

/// Reads the row of the discarded entries.
pub(crate) fn discards(overlay: &Overlay<'_>) -> Result<DiscardsRecord, StorageError> {
    decode_or_default(WHAT, overlay.value(&overlay.keys.discards())?)
}

/// Writes the pass's record of discards to its row.
fn write(pass: &mut Pass<'_>) {
    pass.overlay.put(
        pass.overlay.keys.discards(),
        pass.discards.encode_to_vec().into(),
    );
}

/// Runs `apply` and catches its panic. The inner error is the entry's own failure, for which it is discarded. The outer
/// one is a failure of this replica's store, for which no entry may be blamed.
pub(crate) fn guard(
    pass: &mut Pass<'_>,
    apply: impl FnOnce(&mut Pass<'_>) -> Result<EntryOutcome, StorageError>,
) -> Result<Result<EntryOutcome, String>, StorageError> {
    // The caller drops the pass after a failure, so no code sees what a panic has left of it.
    let result = catch_unwind(AssertUnwindSafe(|| apply(pass)));
    match (result, pass.overlay.has_store_failed()) {
        (Ok(Ok(applied)), _) => Ok(Ok(applied)),
        (Ok(Err(StorageError::Corrupt(reason))), false) => Ok(Err(reason)),
        (Ok(Err(error)), _) => Err(error),
        (Err(panic), true) => resume_unwind(panic),
        (Err(panic), false) => {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or(panic.downcast_ref::<&str>().copied());
            Ok(Err(format!(
                "panic: {}",
                text.unwrap_or("without a message")
            )))
        }
    }
}

/// Applies the leader's verdict on failed entries: confirms the discards that it lists, and sets the entities that it
/// blames aside, so that their timers, messages and tasks wait.
///
/// # Errors
/// If this replica has discarded other entries than the leader.
pub(crate) fn confirm(
    pass: &mut Pass<'_>,
    verdict: &ConfirmDiscards,
) -> Result<EntryOutcome, StorageError> {
    let Pass {
        overlay,
        discards,
        serving,
        now_ns,
        ..
    } = pass;

    // A verdict may be logged twice, so indexes that are confirmed already are left out.
    let group_discards: Vec<u64> = verdict
        .indexes
        .iter()
        .copied()
        .filter(|index| *index > discards.confirmed_through)
        .collect();
    let Some(last) = group_discards.last().copied() else {
        return Ok(EntryOutcome {
            reply: Ok(Reply::default()),
            effects: Vec::new(),
        });
    };

    let local_discards: Vec<u64> = discards
        .unconfirmed
        .iter()
        .map(|entry| entry.index)
        .filter(|index| *index <= last)
        .collect();
    if local_discards != group_discards {
        // The rows are readable, so this must count as a divergence, which raises an alarm, and not as damage.
        let condition = Reason::ReplicaDiverged.text();
        return Err(StorageError::Corrupt(format!(
            "{condition}{last} differ: the group discarded entries {group_discards:?}, and this replica {local_discards:?}"
        )));
    }

    discards.unconfirmed.drain(..local_discards.len());
    discards.confirmed_through = last;

    let mut set_aside = Vec::new();
    for record in &verdict.set_aside {
        let entity = key(&record.namespace_id, &record.workflow_id);
        // A split may have moved the entity since the verdict was made.
        if serving.serves(Slot::of(&entity.namespace_id, &entity.workflow_id).get()) {
            let record = SetAsideRecord {
                since_ns: *now_ns,
                ..record.clone()
            };
            overlay.put(
                overlay.keys.set_aside(&entity),
                record.encode_to_vec().into(),
            );
            set_aside.push(record);
        }
    }

    write(pass);
    Ok(EntryOutcome {
        reply: Ok(Reply::default()),
        effects: vec![Effect::DiscardsConfirmed(set_aside)],
    })
}
