//! Keeps a namespace in a shard until the callbacks of its deleted standalone activities are delivered.
//!
//! No list shows such an activity, so the deletion of the namespace does not find it. Its retention timer does.

use mainstay_api::record::timer_row::Kind;
use mainstay_base::sometimes;
use mainstay_engine::Error;
use mainstay_engine::outbound::AFTER_DELETION_NS;
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

use crate::node::Node;

/// Fails if a shard that this node leads still has a deleted standalone activity of the namespace. Call it before the removal of a
/// namespace whose lists are empty.
pub(super) async fn ensure_none<R: Runtime>(
    node: &Node<R>,
    group: u32,
    namespace_id: &str,
) -> Result<(), Error> {
    let group = node.group(group)?.clone();
    let namespace_id = namespace_id.to_owned();

    // The timer of such an activity is due within `AFTER_DELETION_NS`, so the scan ends there.
    let scan = move || -> Result<bool, StorageError> {
        let shard = &group.machine().shard;
        let last_ns = shard.now()?.saturating_add(AFTER_DELETION_NS);
        let mut has_one = false;
        shard.timers_from(i64::MIN, &mut |row| {
            let is_near = row.due_ns <= last_ns;
            has_one = is_near && row.namespace_id == namespace_id && row.kind() == Kind::Retention;
            is_near && !has_one
        })?;
        Ok(has_one)
    };

    if R::disk(scan).await.map_err(crate::unreadable)? {
        sometimes!("namespace deletion: waits for callbacks of a deleted activity");
        return Err(Error::FailedPrecondition(
            "callbacks of deleted activities are not delivered yet".into(),
        ));
    }
    Ok(())
}
