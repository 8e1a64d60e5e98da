//! Deliberate bugs, chosen at run time: wrappers around the stores of a node (`store.rs`), its clock and its disk.
//! The product's code is untouched; mistakes in that are in `sim/mutants`.
//!
//! A simulator that does not find them would not find their like either.

pub mod store;

/// A deliberate bug.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    clap::ValueEnum,
    serde::Serialize,
    serde::Deserialize,
)]
pub enum Mutant {
    /// The log's sync does nothing.
    SkipLogSync,
    /// A sync of the log covers all but what was written last.
    SyncLate,
    /// The state's flush does nothing, and says that it did: the log is purged past what is durable.
    SkipStateFlush,
    /// A log loses its last entry when it is opened.
    LoseLogSuffix,
    /// A purge removes more of the log than it was told to.
    PurgeTooFar,
    /// The state loses one row of some batches.
    TearBatch,
    /// Some timer rows are not written.
    DropTimerRow,
    /// Some task rows are not written.
    DropTaskRow,
    /// Events that wait for a task's end are not written.
    DropBufferedEvent,
    /// Request ids are not remembered.
    ForgetRequestIds,
    /// Some rows of lists are not written.
    DropListRow,
    /// A node's clocks run a quarter too fast.
    FastClock,
    /// Messages from one workflow to another are not kept for those who deliver them.
    DropMessage,
    /// What became of a message is forgotten, so that a repeated one is executed again.
    ForgetMessageOutcomes,
    /// What became of a command is forgotten, so that a repeated one is executed again.
    ForgetCommandOutcomes,
    /// Fired and cancelled timers stay in the index.
    KeepTimerRow,
    /// Tasks that were started stay in the index.
    KeepTaskRow,
    /// A node forgets whom it voted for.
    ForgetVote,
    /// A state that is sent to another replica lacks the outcomes of commands and messages.
    ExportWithoutOutcomes,
    /// A state that is sent to another replica lacks some rows.
    ExportTorn,
    /// A shard that was split off counts its sequences from the beginning.
    RestartSequences,
    /// Nodes say that they have locked out older releases, and have not.
    ForgetLevelLock,
    /// Nodes with the new release write a field of its feature level before the level is in force.
    WriteFieldEarly,
    /// Nodes with the new release add an index that only they know when they open their state.
    IndexWhenOpened,
    /// Nodes take the newest feature level that their release knows for the one in force.
    TakeOwnLevel,
    /// While a backup is made, groups go on before their rows are copied.
    GoOnEarly,
    /// The node that makes a backup does not wait until its replicas are as far as the leaders.
    BackUpBehind,
    /// An entry of the log is left out of the archive.
    SkipArchivedEntry,
    /// The log is purged before it is in the archive.
    PurgeBeforeUpload,
    /// A full copy is called complete though nobody has seen that its objects are there.
    CompleteBeforeObjects,
    /// After the loss of a majority, shards remember messages of a time that their senders have forgotten.
    KeepMessageOutcomes,
    /// After the loss of a majority, nobody makes the shards fit each other.
    LeaveShardsApart,
}
