//! Tells the archive that the primary writes from a replica of it. A promotion that closes a replica fences nothing.
//!
//! Replication copies the content of an object, but not its identity in the store. So each part of the log records the identity of the
//! part before, and a reader compares that with what its own store says.

use super::{Archive, MARK, log};
use crate::Problem;

/// How many of the last parts are tried. Replication keeps no order, so some of them may not have arrived.
const PARTS_SEARCHED: usize = 16;

impl Archive {
    /// The identity of the part before this one, or of the marker for the first. None if that does not exist, or the store has no
    /// identities.
    pub(crate) async fn identity_before_part(
        &self,
        number: u64,
    ) -> Result<Option<String>, Problem> {
        let name = match number {
            0 | 1 => MARK.to_owned(),
            _ => self.name(&log::name(number - 1)),
        };
        self.store
            .identity(&name)
            .await
            .map_err(|error| self.failed(&name, &error))
    }

    /// Whether this store is known to be a replica of the one that the log was last written to. False if that cannot be
    /// told.
    ///
    /// Each log part records the identity that the writer's store gave to the part before. Replication copies an
    /// object's content but not its identity, so in a replica the two differ.
    ///
    /// # Errors
    /// If the store is unreachable, or a part is damaged.
    pub async fn is_replica(&self) -> Result<bool, Problem> {
        let last = self.last_number().await?.unwrap_or_default();
        for number in (1..=last).rev().take(PARTS_SEARCHED) {
            let Some((part, _)) = self.part_of_any_level(number).await? else {
                continue;
            };

            // A part that names a successor was written by a promoted standby, and says nothing of the primary's store.
            if part.content.successor.is_some() {
                continue;
            }

            // Earlier releases recorded no identity.
            let Some(recorded) = part.content.previous_identity else {
                return Ok(false);
            };
            if let Some(actual) = self.identity_before_part(number).await? {
                return Ok(actual != recorded);
            }
        }
        Ok(false)
    }
}
