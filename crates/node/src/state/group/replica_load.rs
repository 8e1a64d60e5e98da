//! Reads from a group's rows what every replica remembers: when the group is opened, and when its rows were replaced.

use mainstay_api::record::ArchiveRecord;
use mainstay_base::Timestamp;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_storage::StorageError;

use crate::state::NodeState;

impl NodeState {
    /// Reads what every replica of a group remembers, and invalidates a leader's cache of it.
    ///
    /// `now` is of the node's clock, which the task queues go by: the time of the rows may be years ahead of it at a node
    /// that joins.
    pub(crate) fn load(
        &self,
        group: u32,
        shard: &Shard,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        // The group may be applying entries already. These few rows are read under the lock, so that the effect of a newer
        // entry cannot come between a read and its use, and be overwritten.
        let Some(mut locked) = self.lock_group(group) else {
            return Ok(());
        };

        let mut namespaces = Vec::new();
        shard.namespaces(&mut |record| {
            namespaces.push(record);
            true
        })?;
        let earlier_namespaces = self.registry.all();
        self.registry.loaded(group, namespaces);

        if group == METADATA_GROUP {
            // The effect of a namespace's removal may have been missed, so its task queues are dropped here.
            for namespace in earlier_namespaces {
                if self.registry.by_id(&namespace.id).is_none() {
                    self.forget_queues(&namespace.id, now);
                }
            }
            self.load_metadata(shard, now)?;
        } else {
            // A fence stops the cluster for a standby. If this shard knows a newer one than the metadata here does, the
            // node waits for the metadata.
            self.holds.learn_epoch_in_shard(shard.fence()?.epoch);
        }

        // This records which slots the group serves, and invalidates what a leader has cached of them.
        locked.set_serving(shard.serving()?, now);
        // The new rows may record other discarded entries, so the task that handles those looks again.
        locked.state.discards.changed.notify_one();
        Ok(())
    }

    /// Reads the records that only the metadata group has.
    fn load_metadata(&self, shard: &Shard, now: Timestamp) -> Result<(), StorageError> {
        self.load_queue_configurations(shard, now)?;
        self.members.applied(shard.members()?);
        self.replica_assignments.applied(shard.replicas()?);
        self.access
            .loaded(shard.access_keys()?, shard.access_settings()?);

        // Waiting tasks of the queues whose routing has changed may now be for another version's workers.
        let rerouted = self.deployments.loaded(shard.deployments()?);
        self.dispatch.reroute(&rerouted, now);

        let (endpoints, key) = shard.nexus_endpoints()?;
        self.nexus.loaded(endpoints, &key);
        self.slots.applied(&shard.splits()?);

        // A new group has only applied who its members are, and no command yet, so its time is 0. Its rows then say
        // nothing about the feature level, the archive, the fence or a restore.
        if shard.now()? > 0 {
            self.level.learn(shard.level()?);

            // Learning the fence may let a node work that was waiting for newer metadata. If the node needs a lease on
            // the archive to work, it must know that before.
            if let Some(archive) = shard.archive()?.filter(ArchiveRecord::has_lease) {
                self.holds.require_lease(archive.begun_ns);
            }
            self.holds.learn_fence(shard.fence()?);
            self.learn_restored(shard.restored()?);
        }
        Ok(())
    }
}
