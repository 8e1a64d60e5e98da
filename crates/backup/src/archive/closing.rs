//! A promoted standby closes the archive: it creates the next part of the log itself, and names its cluster there.
//!
//! That conditional write decides between the primary and all standbys. A copy of the part under a fixed name lets the
//! primary check with one small request.

use std::sync::Arc;

use mainstay_base::features;

use super::{Archive, End, Store, Upload};
use crate::Problem;

/// The name of the copy of the closing part.
const CLOSED: &str = "closed";

impl Archive {
    /// The cluster whose promotion has closed this archive, if there is one.
    ///
    /// # Errors
    /// If the store is unreachable, or the object was not written with the archive's key.
    pub async fn successor(&self) -> Result<Option<String>, Problem> {
        let closed = self
            .read::<End>(CLOSED)
            .await?
            .filter(|part| part.content.cluster == self.cluster);
        Ok(closed.and_then(|part| part.content.successor))
    }

    /// Like [`Self::successor`], for the renewal of a lease: None is returned only if the archive is really there. The empty
    /// directory of a share that is not mounted would look like an open archive, so the mount is checked before and after.
    pub(crate) async fn confirmed_successor(&self) -> Result<Option<String>, Problem> {
        self.check_mounted().await?;
        let successor = self.successor().await?;
        self.check_mounted().await?;
        Ok(successor)
    }

    /// The clusters at a location whose archives are not closed.
    ///
    /// # Errors
    /// If there is no archive, or the store is unreachable.
    pub async fn open_clusters(store: Arc<dyn Store>) -> Result<Vec<String>, Problem> {
        let mut open = Vec::new();
        for cluster in Self::of(Arc::clone(&store), "", None).clusters().await? {
            if Self::of(Arc::clone(&store), &cluster, None)
                .successor()
                .await?
                .is_none()
            {
                open.push(cluster);
            }
        }
        Ok(open)
    }

    /// Tries to create the closing part after `end`. Success does not mean that it won: the caller must read the end of the log
    /// again.
    pub(crate) async fn close_after(&self, end: &End, successor: &str) -> Result<(), Problem> {
        let mut next = end.next();
        next.end.successor = Some(successor.to_owned());
        let (upload, _) = self.pack(next, end.taken_ns, false, features::STANDBY_FENCE)?;
        self.create(&upload).await.map(drop)
    }

    /// Copies the closing part to its fixed name, where the primary looks. Fails if another object has that name.
    pub(crate) async fn publish_closing(&self, part: Upload) -> Result<(), Problem> {
        let copy = Upload {
            name: CLOSED.into(),
            ..part
        };
        if self.create(&copy).await? {
            return Ok(());
        }

        Err(Problem::damaged(
            &self.path(&self.name(CLOSED)),
            "it is not the last part of the log",
        ))
    }
}
