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
        self.0
            .quarantine
            .keep_evidence::<R, M>(&self.0.machine)
            .await;
        self.0.quarantine.make_dormant();
        self.0.changes.notify();
        let emptied = self
            .0
            .raft
            .with_state_machine(|applier| Box::pin(applier.make_dormant()))
            .await;
        emptied.map_err(|fatal| self.fatal(fatal))??;
        Ok(())
    }

    /// Rebuilds the replica here if it is dormant: its node is to be a member again.
    pub fn end_dormancy(&self) {
        self.0.quarantine.end_dormancy();
    }

    /// Why the replica here is in quarantine, unless it only is dormant, or was so and waits for its state.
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
