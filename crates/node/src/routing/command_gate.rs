//! The gate that decides whether a command may run now. It finds out which conditions hold, and asks the table in
//! [`mainstay_api::command_gate`] what follows for the command's kind.
//!
//! A command passes it twice: at the node where it [enters](super::command_entry), and at the leader that proposes it. What a node proposes
//! to keep a shard running passes only the leader's part. Apply checks the fence, the hold of a namespace and the freeze of a slot once
//! more, since any of them can begin between a proposal and its commit.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::command_gate::{CommandKind, Condition, Verdict};
use mainstay_api::log::Command;
use mainstay_api::operations::OpSpec;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::{Knob, sometimes};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::{Reservation, Runtime};
use prost::Message;

use crate::node::Node;
use crate::routing::{admission, full_disks};
use crate::state::admission::Permit;

/// The largest command that counts as small on a full disk. Thousands of such commands fit into the disk's reserve.
const SMALL_COMMAND_BYTES: Knob<usize> =
    Knob::new("full disk: bytes of a small command", 4 << 10, &[1_024]);

/// What callers and operators are told while the lease is expired.
pub(crate) const LEASE_EXPIRED: &str = "this cluster is read-only: it cannot read its archive, so its lease has expired and a standby \
    may have been promoted. It resumes when the archive answers; if you are sure that no standby takes over: mainstay backup stop";

/// Checks a command at the node where it enters. Fails if a hold or a full disk refuses it.
pub(crate) fn admit<R: Runtime>(node: &Node<R>, command: &Command) -> Result<(), Error> {
    let kind = OpSpec::of(command.op.as_ref()).kind;
    admit_kind(node, kind, || node.route(&EntityKey::of(command)))
}

/// Like [`admit`], for a command that is not built yet. `group` returns its group, and is called only while a disk is full.
pub(crate) fn admit_kind<R: Runtime>(
    node: &Node<R>,
    kind: CommandKind,
    group: impl FnOnce() -> u32,
) -> Result<(), Error> {
    let Some(condition) = obstacle_at_entry(node, kind, group) else {
        return Ok(());
    };

    sometimes!(
        condition == Condition::DiskFull,
        "proposal: refused on a full disk"
    );
    Err(refusal(node, condition))
}

/// Whether [`admit_kind`] would accept a command of this kind.
pub(crate) fn would_admit<R: Runtime>(
    node: &Node<R>,
    kind: CommandKind,
    group: impl FnOnce() -> u32,
) -> bool {
    obstacle_at_entry(node, kind, group).is_none()
}

/// Checks a call that needs a worker but proposes no command. Fails if a hold of the node or the namespace refuses it.
pub(crate) fn admit_call<R: Runtime>(
    node: &Node<R>,
    namespace: &NamespaceRecord,
) -> Result<(), Error> {
    let refuses = |condition: Condition| condition.refuses_at_entry(CommandKind::Call);
    if let Some(hold) = node.holds().find(refuses) {
        return Err(refusal(node, hold));
    }

    // The namespace's hold is checked here, since no entry follows that apply could refuse.
    if refuses(Condition::NamespaceHeld) {
        mainstay_engine::ensure_not_held(namespace)?;
    }
    Ok(())
}

/// The first condition that refuses a command of this kind where it enters, if there is one.
fn obstacle_at_entry<R: Runtime>(
    node: &Node<R>,
    kind: CommandKind,
    group: impl FnOnce() -> u32,
) -> Option<Condition> {
    if let Some(hold) = node.holds().find(|hold| hold.refuses_at_entry(kind)) {
        return Some(hold);
    }

    let needs_room = Condition::DiskFull.refuses_at_entry(kind);
    (needs_room && !full_disks::has_room(node, group)).then_some(Condition::DiskFull)
}

/// Checks a command at its leader, before any work is done for it. Fails if an exhausted disk or a hold refuses it.
pub(super) fn admit_at_leader<R: Runtime>(node: &Node<R>, kind: CommandKind) -> Result<(), Error> {
    if full_disks::is_exhausted(node) && Condition::DiskExhausted.refuses_at_leader(kind) {
        return Err(refusal(node, Condition::DiskExhausted));
    }

    admit_at_held_leader(node, kind)
}

/// The part of [`admit_at_leader`] that concerns holds, such as the fence and the lease. The change of a namespace
/// passes only this part, so that a namespace can be deleted on a full disk.
pub(crate) fn admit_at_held_leader<R: Runtime>(
    node: &Node<R>,
    kind: CommandKind,
) -> Result<(), Error> {
    match node.holds().find(|hold| hold.refuses_at_leader(kind)) {
        Some(hold) => Err(refusal(node, hold)),
        None => Ok(()),
    }
}

/// The memory and the permit that a command holds until it has its outcome. Dropping this releases them.
pub(super) struct Turn {
    _memory: Option<Reservation>,
    _permit: Option<Arc<Permit>>,
}

/// The leader's last step before it proposes a command: waits for memory and for the limiter of new work. `queue_timeout`: see
/// [`admission::queue_timeout`].
/// The caller keeps the result, which holds the memory and the permit, until the command has completed.
pub(super) async fn await_turn<R: Runtime>(
    node: &Node<R>,
    group: u32,
    command: &Command,
    queue_timeout: Duration,
) -> Result<Turn, Error> {
    let OpSpec {
        kind, is_new_work, ..
    } = OpSpec::of(command.op.as_ref());
    let bytes = command.encoded_len();

    // Memory is reserved before the permit, so that small calls do not queue behind large ones that wait here.
    // Only some kinds of commands wait for memory. The table of the gate says which.
    let memory = match Condition::MemoryShort.verdict(kind) {
        Verdict::Wait => {
            node.resources()
                .proposals
                .reserve_if_large(group, bytes)
                .await
        }
        _ => None,
    };
    let permit = admission::acquire_for_command(node, group, command, bytes, queue_timeout).await?;

    // The waits may have taken seconds, in which a lease can expire, and commands that entered together can fill the disk.
    admit_at_leader(node, kind)?;
    if bytes > SMALL_COMMAND_BYTES.get() && full_disks::is_full(node) {
        admit_large_on_full_disk(node, kind, is_new_work)?;
    }

    Ok(Turn {
        _memory: memory,
        _permit: permit,
    })
}

/// Checks a large command at a leader whose disk is full. New work may be refused at once. A worker's result may still
/// use the disk's reserve, and is refused only when that has no room for results any more.
fn admit_large_on_full_disk<R: Runtime>(
    node: &Node<R>,
    kind: CommandKind,
    is_new_work: bool,
) -> Result<(), Error> {
    let condition = if is_new_work {
        Condition::LargeWorkOnFullDisk
    } else if node.0.disk.has_room_for_results() {
        return Ok(());
    } else {
        Condition::LargeResultInReserve
    };

    if !condition.refuses_at_leader(kind) {
        return Ok(());
    }

    // Its worker will send the result again, and the task must not time out meanwhile.
    if condition == Condition::LargeResultInReserve {
        node.0.disk.refused_result();
    }
    Err(refusal(node, condition))
}

/// The error for a command that a condition stops. SDKs retry all of them.
fn refusal<R: Runtime>(node: &Node<R>, condition: Condition) -> Error {
    let unavailable = |text: &str| Error::Unavailable(text.to_owned());
    match condition {
        // These are the phases of the fence, which stops a primary cluster so that its standby can take over.
        Condition::Draining | Condition::Fenced | Condition::Superseded => {
            Error::Unavailable(mainstay_shard::describe_fence(&node.state().holds.fence()))
        }
        Condition::LeaseExpired => {
            sometimes!("lease: command refused after its expiry");
            unavailable(LEASE_EXPIRED)
        }
        Condition::MetadataBehind => unavailable(
            "this node has yet to learn of a change of the cluster's fence or lease; try again",
        ),
        Condition::PromotionUnchecked => {
            unavailable("this node has found that a standby may have been promoted; try again")
        }
        Condition::Restored => match node.state().restored.ensure_known() {
            Err(unknown) => unknown,
            Ok(()) => unavailable(
                "this cluster was restored from a backup and is held: it can be read, and begins to work after `mainstay cluster release`",
            ),
        },
        Condition::DiskFull
        | Condition::LargeWorkOnFullDisk
        | Condition::LargeResultInReserve
        | Condition::DiskExhausted => Error::ResourceExhausted {
            cause: ResourceExhaustedCause::PersistenceStorageLimit,
            message: "the server's disk is full: no new work is accepted until there is room"
                .into(),
        },
        Condition::NamespaceHeld | Condition::SlotFrozen | Condition::MemoryShort => {
            unreachable!("{condition:?} delays a command, or is refused in the words of the engine")
        }
    }
}
