//! A replica becomes dormant when its node is no member of the group any more.
//!
//! The node deletes the replica's rows and keeps its log, its vote and its applied position, which are small and still
//! true. So it does not matter when exactly this happens: if the node is a member after all, its replica is only one
//! that must be rebuilt. When the node becomes a member again, the replica is rebuilt as any other in quarantine
//! (`rebuild.rs`), or gets a snapshot if its log ends too early.

use mainstay_runtime::Runtime;

use crate::{Error, Group, Machine};

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Deletes the state of the replica here, which serves nothing from now on. Returns when the rows are gone.
    /// Idempotent. Only for groups with peers.
    ///
    /// # Errors
    /// [`Error::Stopped`], or if the store fails.
    pub async fn make_dormant(&self) -> Result<(), Error> {
        debug_assert!(
            self.0.peers.is_some(),
            "without peers nobody could give the state back"
        );

        // The rows of a quarantined replica are evidence for operators, so they are saved before they are deleted.
        self.0
            .quarantine
            .keep_evidence::<R, M>(&self.0.machine)
            .await;

        // The replica stops serving before its rows go.
        self.0.quarantine.make_dormant();
        self.0.changes.notify();

        // The applier deletes them, so that no entry is applied meanwhile.
        let emptied = self
            .0
            .raft
            .with_state_machine(|applier| Box::pin(applier.make_dormant()))
            .await;
        emptied.map_err(|fatal| self.fatal(fatal))??;
        Ok(())
    }

    /// Starts the rebuild of a dormant replica, because its node is to be a member again. Otherwise it does nothing.
    pub fn end_dormancy(&self) {
        self.0.quarantine.end_dormancy();
    }

    /// Why the replica here is quarantined. None if it is not, or only because it is dormant or is being rebuilt after that.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        self.0.quarantine.fault()
    }

    /// Whether the replica here is dormant.
    #[must_use]
    pub fn is_dormant(&self) -> bool {
        self.0.quarantine.is_dormant()
    }
}
