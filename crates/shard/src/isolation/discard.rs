//! Discards an entry that fails in apply, and makes sure that all replicas did the same.
//!
//! Whether an entry fails can depend on the binary, and on one replica's rows. So a discard is *unconfirmed* at first, and the entities
//! that the entry names take no command. Then the leader logs its verdict (`ConfirmDiscards`). A replica whose own discards differ from it
//! has diverged, and stops. Whoever replays a log looks ahead for verdicts, so that a binary with a fix gives the same rows.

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
use super::isolated::is_background;
use crate::apply::{Effect, EntryOutcome, Pass};
use crate::overlay::Overlay;
use crate::{Shard, corrupt, decode_or_default, outcomes};

const WHAT: &str = "the discarded entries";
/// Characters of a reason that are kept.
const REASON_LENGTH_MAX: usize = 300;
/// How the field `confirm_discards` of a command begins.
const VERDICT_TAG: [u8; 2] = [0x82, 0x14];

/// An entry that failed on this replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discard {
    /// Its place in the log.
    pub index: u64,
    /// The panic or the error. None if it was not tried, since a later verdict was known.
    pub reason: Option<String>,
    /// The entities whose part of it fails.
    pub culprits: Vec<EntityKey>,
    /// Whether the server proposed it by itself, and will do so again.
    pub is_background: bool,
}

/// The indexes that an encoded entry confirms as discarded. Costs little for other entries.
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
    /// The same for a log that another release has written up to this index. That release may have applied and acknowledged an entry which
    /// fails in this one, so such an entry stops the replica instead of being discarded.
    #[must_use]
    pub fn inheriting(self, inherited_through: u64) -> Self {
        Self {
            inherited_through,
            ..self
        }
    }

    /// The same for a log that is replayed: these entries are discarded, whether they fail today or not. See [`confirmed_by`].
    #[must_use]
    pub fn discarding(self, known_discards: BTreeSet<u64>) -> Self {
        Self {
            known_discards,
            ..self
        }
    }

    /// The same for the log of another cluster, which may have acknowledged an entry that fails here: it fails its batch.
    #[must_use]
    pub fn strict(self) -> Self {
        Self {
            is_strict: true,
            ..self
        }
    }

    /// The same with fault injection.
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

    /// The same as the store is now.
    ///
    /// # Errors
    /// As [`Shard::discards_in`].
    pub fn discards(&self) -> Result<DiscardsRecord, StorageError> {
        self.discards_in(self.store())
    }

    /// Takes the place of applying an entry. The rows that it writes do not depend on why or where the entry failed.
    pub(crate) fn discard(
        &self,
        pass: &mut Pass<'_>,
        index: u64,
        entry: Entry,
        reason: Option<&String>,
    ) -> Result<EntryOutcome, StorageError> {
        if let Some(reason) = reason.filter(|_| index <= self.inherited_through) {
            return Err(StorageError::TooNew(format!(
                "entry {index} of the log fails in this release ({reason:?}), and the release that ran here before may have acknowledged \
                 it; nothing is lost: start that release, stop it in order, and report this as a bug"
            )));
        }
        if !pass.isolates() || (self.is_strict && reason.is_some()) {
            return Err(corrupt(
                "an entry of the log",
                reason.map_or("it was discarded", String::as_str),
            ));
        }
        let command = entry.command.clone().unwrap_or_default();
        let named = entities::named_by(&pass.overlay, &command)?;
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

    /// Tries each entity's part of an entry by itself, on a copy of the pass.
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
            // It is alone, or they fail only together. Then one after the other is set aside, until the rest goes on.
            culprits.extend(named.first().cloned());
        }
        Ok(culprits)
    }
}

pub(crate) fn discards(overlay: &Overlay<'_>) -> Result<DiscardsRecord, StorageError> {
    decode_or_default(WHAT, overlay.value(&overlay.keys.discards())?)
}

fn write(pass: &mut Pass<'_>) {
    pass.overlay.put(
        pass.overlay.keys.discards(),
        pass.discards.encode_to_vec().into(),
    );
}

/// Applies an entry, and tells the entry's failure (the inner error) from that of the store (the outer one).
pub(crate) fn guard(
    pass: &mut Pass<'_>,
    apply: impl FnOnce(&mut Pass<'_>) -> Result<EntryOutcome, StorageError>,
) -> Result<Result<EntryOutcome, String>, StorageError> {
    // Whoever is told of a failure drops the pass, so nobody sees what a panic left of it.
    let ended = catch_unwind(AssertUnwindSafe(|| apply(pass)));
    match (ended, pass.overlay.has_store_failed()) {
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

/// Applies the leader's verdict.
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
    // A verdict may be logged twice.
    let theirs: Vec<u64> = verdict
        .indexes
        .iter()
        .copied()
        .filter(|index| *index > discards.confirmed_through)
        .collect();
    let Some(last) = theirs.last().copied() else {
        return Ok(EntryOutcome {
            reply: Ok(Reply::default()),
            effects: Vec::new(),
        });
    };
    let own: Vec<u64> = discards
        .unconfirmed
        .iter()
        .map(|entry| entry.index)
        .filter(|index| *index <= last)
        .collect();
    if own != theirs {
        // The rows are readable, so this must count as a divergence, which raises an alarm, and not as damage.
        let condition = Reason::ReplicaDiverged.text();
        return Err(StorageError::Corrupt(format!(
            "{condition}{last} differ: the group discarded entries {theirs:?}, and this replica {own:?}"
        )));
    }
    discards.unconfirmed.drain(..own.len());
    discards.confirmed_through = last;
    let mut set_aside = Vec::new();
    for record in &verdict.set_aside {
        let entity = key(&record.namespace_id, &record.workflow_id);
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
