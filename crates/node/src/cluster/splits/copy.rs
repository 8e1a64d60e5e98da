//! Copies the rows of a split to its new shard, and hands their slots over.

use std::collections::BTreeSet;
use std::pin::pin;

use mainstay_api::log::command::Op;
use mainstay_api::log::{BeginArrival, EndArrival, HoldSlots, ImportRows, ImportedRow};
use mainstay_api::record::{SlotsLeft, SplitRecord};
use mainstay_base::{Knob, sometimes};
use mainstay_consensus::Leadership;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use mainstay_shard::{ChangeTracker, METADATA_GROUP, ServedSlots, Shard};
use mainstay_storage::StorageError;

use super::verify::Verifier;
use super::{LOOK_EVERY, abort, command};
use crate::groups::UnchangedReplica;
use crate::node::Node;
use crate::routing::propose::{self, Proposal};
use crate::routing::reads;
use crate::{groups, unreadable};

/// The slots are frozen when no more rows than this have changed during the last round of copying.
const ROWS_LEFT: Knob<usize> =
    Knob::new("split: rows left when slots are frozen", 100, &[0, 100_000]);
/// After this many rounds the slots are frozen, however many rows still change.
const ROUNDS_MAX: usize = 8;

/// One leader's attempt to copy the rows. The target's log names the session that may copy, and refuses others.
struct Session<'a, R: Runtime> {
    node: &'a Node<R>,
    split: &'a SplitRecord,
    /// This node's leadership of the source. While it lasts, rows change only by entries that are applied here, which
    /// a [`ChangeTracker`] sees.
    leadership: Leadership,
    /// The session's id, which is random and never 0.
    id: u64,
    /// The number of the last import.
    number: u64,
}

/// Copies all rows to the target and lets it serve the slots. It resumes the work of an earlier attempt or leader.
///
/// The slots are the hash buckets of workflows that the split moves from its source shard to the new one, the target.
/// Fails with [`Error::Moved`] if the attempt was overtaken and must be repeated.
pub(super) async fn move_slots<R: Runtime>(
    node: &Node<R>,
    split: &SplitRecord,
) -> Result<(), Error> {
    let leadership = node.group(split.source)?.leadership();
    // Each attempt is a session with an id of its own. The target takes imports only from the latest session.
    let mut session = Session {
        node,
        split,
        leadership,
        id: (R::random() as u64).max(1),
        number: 0,
    };

    // The slots have arrived if an earlier attempt has handed them over already.
    if session.target_slots().await?.has_arrived() {
        sometimes!("split: resumed after all rows were imported");
        return Ok(());
    }

    // The commit of a split records the digest of its verified copy in the metadata group. If the target still has
    // that copy, only the hand-over is left.
    let committed_digest = session.read_committed_digest().await?;
    if session.finds_committed_copy(committed_digest).await? {
        sometimes!("split: copy of an earlier leader's commit handed over");
        session.hand_over().await?;
        tracing::info!(
            component = "splits",
            "shard-id" = split.target,
            "all rows were imported and verified before"
        );
        return Ok(());
    }

    // An earlier leader's commit can still arrive. No abort is possible then, and the copy may be waiting for an answer
    // of that lost leader. So this attempt ends, and the next one goes by the commit.
    let verifier = session.verifier();
    let late_commit = async {
        while verifier.committed_digest() == committed_digest {
            R::sleep(LOOK_EVERY.get()).await;
        }
    };
    let Select2::First(copied) =
        select2(Box::pin(copy_and_verify(&mut session)), late_commit).await
    else {
        return Err(Error::Moved);
    };
    let VerifiedCopy {
        digest,
        frozen,
        last_rows,
    } = copied?;

    // The commit rules an abort out. Only then may the target serve the slots.
    sometimes!("split: about to commit");
    abort::commit(node, split, digest).await?;
    session.hand_over().await?;

    let frozen_ms = frozen.elapsed().as_millis() as u64;
    tracing::info!(
        component = "splits",
        "shard-id" = split.target,
        frozen_ms,
        last_rows,
        "all rows are imported"
    );
    Ok(())
}

/// A copy of the frozen slots that is ready for the commit.
struct VerifiedCopy<R: Runtime> {
    digest: u64,
    /// When this attempt began to freeze the slots.
    frozen: R::Instant,
    /// How many rows were copied during the freeze.
    last_rows: usize,
}

/// Copies the rows of the moving slots, freezes the slots so that their rows stop changing, copies the rest, and
/// compares the copy with a majority of the source's voters.
async fn copy_and_verify<R: Runtime>(
    session: &mut Session<'_, R>,
) -> Result<VerifiedCopy<R>, Error> {
    // Until the replicas agree on each entry that failed here, the rows here may lack one that another has applied.
    session.await_verdicts().await?;
    // From here on the target refuses the imports of earlier sessions.
    session.begin().await?;

    // An earlier attempt may have frozen the slots already. Otherwise most rows are copied while they are served.
    let source = session.node.shard(session.split.source)?;
    let is_frozen = source
        .serving()
        .map_err(unreadable)?
        .has_left_to(session.split.target);
    let changes = (!is_frozen)
        .then(|| source.track_changes(session.slots()))
        .transpose()
        .map_err(unreadable)?;
    if let Some(changes) = &changes {
        session.copy_ahead(changes).await?;
    }

    let frozen = R::Instant::now();
    session.freeze().await?;
    // Tracking ends here. The other slots go on writing, and must not make a frozen split begin again.
    let last_keys = changes.and_then(|changes| changes.take());
    session.await_verdicts().await?;

    // Without the keys of the rows that changed last, all rows have to be compared while the slots are frozen.
    let compares_all = last_keys.is_none();
    sometimes!(compares_all, "split: all rows compared during the freeze");
    let last_rows = match last_keys {
        Some(keys) => session.copy_keys(keys).await?,
        None => session.copy_all_frozen().await?,
    };
    sometimes!(
        last_rows > 0,
        "split: changed rows copied during the freeze"
    );

    // The target must have taken all imports of this session, and no other session may have begun since.
    session.ensure_imported().await?;
    let digest = session.verify(compares_all).await?;
    Ok(VerifiedCopy {
        digest,
        frozen,
        last_rows,
    })
}

/// Sequences are made from log indexes. Returns the highest index that the source can have used, which the new shard adds
/// to its own indexes, so that its sequences lie above all earlier ones.
///
/// The index comes from the rows. Raft's metrics are updated by another task, after the freeze was answered.
fn highest_sequence_index(source: &Shard) -> Result<u64, StorageError> {
    Ok(source.serving()?.sequence_base() + groups::applied_position(source.applied())?)
}

impl<'a, R: Runtime> Session<'a, R> {
    /// The verifier of this session's copy.
    fn verifier(&self) -> Verifier<'a, R> {
        Verifier {
            node: self.node,
            split: self.split,
            session: self.id,
        }
    }

    /// The bounds of the slots that move.
    fn slots(&self) -> (u32, u32) {
        (self.split.from, self.split.to)
    }

    /// Fails with [`Error::Moved`] once the leadership in which the session began has ended.
    fn ensure_leads(&self) -> Result<(), Error> {
        let current = self.node.group(self.split.source)?.leadership();
        if current == self.leadership && current.leading && !self.node.is_stopped() {
            Ok(())
        } else {
            Err(Error::Moved)
        }
    }

    /// Proposes a command to the target, unless the session's leadership has ended.
    async fn propose(&self, op: Op) -> Result<(), Error> {
        self.ensure_leads()?;
        propose::propose(self.node, self.split.target, command(op))
            .await
            .map(drop)
    }

    /// Reads which slots the target serves or imports, after its replica here has caught up with its leader.
    async fn target_slots(&self) -> Result<ServedSlots, Error> {
        // Another task opens the target's group, which it may not have done yet.
        while self.node.group(self.split.target).is_err() && self.node.every(LOOK_EVERY.get()).await
        {
        }

        reads::catch_up(self.node, self.split.target).await?;
        self.node
            .shard(self.split.target)?
            .serving()
            .map_err(unreadable)
    }

    /// Makes this the session that may copy. From here on the target refuses the imports of earlier sessions, and its
    /// replica here has all that it took from them. A second call changes nothing.
    async fn begin(&self) -> Result<(), Error> {
        self.propose(Op::BeginArrival(BeginArrival { session: self.id }))
            .await?;
        self.ensure_imported().await
    }

    /// The digest with which an earlier leader has committed the split, if one has.
    async fn read_committed_digest(&self) -> Result<Option<u64>, Error> {
        // Only frozen slots can be committed. This node may not have applied that commit yet.
        let SplitRecord { source, target, .. } = *self.split;
        let serving = self.node.shard(source)?.serving().map_err(unreadable)?;
        if serving.has_left_to(target) && self.split.is_abortable {
            reads::catch_up(self.node, METADATA_GROUP).await?;
        }

        Ok(self.verifier().committed_digest())
    }

    /// Whether the split is committed, and the target still has the rows that were verified for that.
    ///
    /// Such a copy must not be compared again: this replica may be the one that was outvoted, and a voter of the majority may
    /// be gone. No abort could end a wait for that voter, or for a verdict.
    async fn finds_committed_copy(&self, committed_digest: Option<u64>) -> Result<bool, Error> {
        let SplitRecord { source, target, .. } = *self.split;
        let Some(committed_digest) = committed_digest else {
            return Ok(false);
        };

        // The digest says nothing of rows that are not frozen.
        let serving = self.node.shard(source)?.serving().map_err(unreadable)?;
        if !serving.has_left_to(target) {
            return Ok(false);
        }

        self.begin().await?;
        let copy_digest = self
            .while_leading(self.verifier().await_digest_here(target))
            .await?;
        Ok(copy_digest == committed_digest)
    }

    /// Lets the target serve the slots. Fails with [`Error::Moved`] if the slots are not frozen here, or if the target
    /// has not taken them over.
    async fn hand_over(&self) -> Result<(), Error> {
        // The target's time and its sequences, which number tasks and messages, must continue above the source's. Those
        // are final for the moving slots only once they are frozen.
        let source = self.node.shard(self.split.source)?;
        let serving = source.serving().map_err(unreadable)?;
        if !serving.has_left_to(self.split.target) {
            return Err(Error::Moved);
        }

        let end = EndArrival {
            session: self.id,
            now_ns: source.now().map_err(unreadable)?,
            sequence_base: highest_sequence_index(source).map_err(unreadable)?,
        };

        sometimes!("split: about to hand over");
        self.propose(Op::EndArrival(end)).await?;
        if self.target_slots().await?.has_arrived() {
            Ok(())
        } else {
            Err(Error::Moved)
        }
    }

    /// Fails unless the target has taken all imports of this session, and no other session has begun since.
    async fn ensure_imported(&self) -> Result<(), Error> {
        if self.target_slots().await?.has_taken(self.id, self.number) {
            self.ensure_leads()
        } else {
            Err(Error::Moved)
        }
    }

    /// Waits until every discarded entry of the source has its verdict. Before that, the rows here may lack an entry
    /// that another replica has applied and acknowledged.
    async fn await_verdicts(&self) -> Result<(), Error> {
        loop {
            self.ensure_leads()?;
            match groups::ensure_confirmed(self.node, self.split.source, &*self.node.0.stores.state)
            {
                Err(Error::Aborted(_)) => self.node.sleep(LOOK_EVERY.get()).await,
                confirmed => return confirmed,
            }
        }
    }

    /// Freezes the moving slots at the source: it stops serving them, and records them as having left to the target.
    /// Afterwards their rows do not change any more, and this replica has all of them.
    async fn freeze(&self) -> Result<(), Error> {
        let SplitRecord {
            source,
            target,
            from,
            to,
            ..
        } = *self.split;
        let hold = HoldSlots {
            slots: Some(SlotsLeft {
                target,
                from,
                to,
                ..SlotsLeft::default()
            }),
        };

        // The slots are frozen only if the target has taken all imports so far, and no other session has begun.
        self.ensure_imported().await?;
        propose::propose_here(
            self.node,
            source,
            command(Op::HoldSlots(hold)),
            Proposal::default(),
        )
        .await?;

        // The source's log may have refused the freeze, as it does after an abort.
        if !self
            .node
            .shard(source)?
            .serving()
            .map_err(unreadable)?
            .has_left_to(target)
        {
            return Err(Error::Moved);
        }

        sometimes!("split: slots frozen");
        tracing::info!(
            component = "splits",
            "shard-id" = source,
            target,
            "the slots are frozen"
        );
        Ok(())
    }

    /// Sends rows to the target as the session's next import. Imports are numbered, and the target takes them only in order.
    async fn import(&mut self, rows: Vec<ImportedRow>) -> Result<(), Error> {
        if rows.is_empty() {
            return self.ensure_leads();
        }

        self.number += 1;
        self.propose(Op::ImportRows(ImportRows {
            session: self.id,
            number: self.number,
            rows,
        }))
        .await
    }

    /// Copies the rows while the slots are served, and then their changes, until few are left for the freeze.
    async fn copy_ahead(&mut self, changes: &ChangeTracker<'_>) -> Result<(), Error> {
        self.copy_all(Some(changes)).await?;
        self.await_scans(changes).await?;

        // Verdicts are awaited before the freeze too, since one may have to wait for a node that is down.
        self.await_verdicts().await?;

        for _ in 0..ROUNDS_MAX {
            if self.copy_changes(changes).await? <= ROWS_LEFT.get() {
                break;
            }
        }
        Ok(())
    }

    /// Waits until the replicas have digests of their rows. The changes are copied meanwhile, or they would become too many.
    async fn await_scans(&mut self, changes: &ChangeTracker<'_>) -> Result<(), Error> {
        let verifier = self.verifier();
        let mut scans = pin!(verifier.await_scans());

        while self.await_briefly(&mut scans).await?.is_none() {
            self.copy_changes(changes).await?;
        }
        Ok(())
    }

    /// Runs [`Self::copy_all`] on frozen slots. Calls wait meanwhile, so the replicas scan their rows at the same time.
    async fn copy_all_frozen(&mut self) -> Result<usize, Error> {
        let verifier = self.verifier();
        let scans = async {
            verifier.await_scans().await;
            std::future::pending().await
        };

        match select2(self.copy_all(None), scans).await {
            Select2::First(count) | Select2::Second(count) => count,
        }
    }

    /// Fails unless the copy has the rows of a majority of the source's replicas. Returns their digest.
    async fn verify(&self, has_compared_all: bool) -> Result<u64, Error> {
        self.while_leading(self.verifier().verify(has_compared_all))
            .await?
    }

    /// Waits for work that has no timeout of its own. Fails if the leadership ends first.
    async fn while_leading<T: Send>(
        &self,
        work: impl Future<Output = T> + Send,
    ) -> Result<T, Error> {
        let mut work = pin!(work);

        loop {
            if let Some(output) = self.await_briefly(&mut work).await? {
                return Ok(output);
            }
        }
    }

    /// Waits for `work` for one [`LOOK_EVERY`], and returns `None` if it is not done by then.
    ///
    /// Fails once the leadership has ended: when the next leader has finished the split, no replica has a digest any
    /// more, and a node that went on waiting for one could never lead another split.
    async fn await_briefly<T: Send>(
        &self,
        work: impl Future<Output = T> + Send,
    ) -> Result<Option<T>, Error> {
        self.ensure_leads()?;

        let next_look = R::Instant::now() + LOOK_EVERY.get();
        Ok(self.node.within(next_look, work).await)
    }

    /// Compares all moving rows of the source with the target's once, and sends those that differ. Returns their
    /// number. `changes` tracks the rows that change meanwhile, if the slots are still served.
    ///
    /// The target's replica here must have applied all imports, as it has after the session's beginning and after the
    /// freeze.
    async fn copy_all(&mut self, changes: Option<&ChangeTracker<'_>>) -> Result<usize, Error> {
        let SplitRecord { source, target, .. } = *self.split;
        let slots = self.slots();
        let mut next = Some(Vec::new());
        let mut count = 0;

        while let Some(position) = next {
            let node = self.node.clone();
            let replica = UnchangedReplica::from_now(self.node, target);
            let compare = move || {
                node.shard(source)?
                    .differences(node.shard(target)?, slots, &position)
                    .map_err(unreadable)
            };
            let page = R::disk(compare).await?;

            // While a snapshot is installed, rows that the target must lose may be missing here.
            if replica
                .and_then(|replica| replica.ensure(self.node))
                .is_err()
            {
                return Err(Error::Aborted(
                    "the new shard's replica here was replaced during the comparison".into(),
                ));
            }

            count += page.rows.len();
            self.import(page.rows).await?;

            // The tracker holds a limited number of keys, so it is emptied before it overflows.
            if let Some(changes) = changes.filter(|changes| changes.is_filling()) {
                sometimes!("split: changes copied during the comparison");
                self.copy_changes(changes).await?;
            }
            next = page.next;
        }
        Ok(count)
    }

    /// Sends the rows that were written since the last call. Returns their number.
    async fn copy_changes(&mut self, changes: &ChangeTracker<'_>) -> Result<usize, Error> {
        let too_many =
            || Error::Aborted("the shard's rows change faster than they are copied".into());
        self.copy_keys(changes.take().ok_or_else(too_many)?).await
    }

    /// Sends the source's current rows with these keys, in as many imports as it takes. Returns the number of rows.
    async fn copy_keys(&mut self, mut keys: BTreeSet<Vec<u8>>) -> Result<usize, Error> {
        let mut count = 0;
        while !keys.is_empty() {
            // The keys move to the disk thread, and those that did not fit into this import come back.
            let node = self.node.clone();
            let source = self.split.source;
            let slots = self.slots();
            let read = move || {
                Ok::<_, Error>((
                    node.shard(source)?
                        .changed_rows(slots, &mut keys)
                        .map_err(unreadable)?,
                    keys,
                ))
            };
            let (rows, rest) = R::disk(read).await?;

            keys = rest;
            count += rows.len();
            self.import(rows).await?;
        }
        Ok(count)
    }
}
