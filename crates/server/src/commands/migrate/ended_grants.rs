//! An abort deletes the target's namespace, and with it the roles that API keys have there. This tells the operator
//! which keys a second attempt needs anew.

use std::collections::BTreeSet;

use mainstay_api::admin::ListKeysRequest;

use crate::client::Target;
use crate::output::{printable, tell};

/// A grant that has ended, and its key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct KeyAndGrant {
    key_name: String,
    key_id: String,
    grant: String,
}

/// The ended grants of all keys of a cluster. `None` if the keys could not be listed, which must not stop an abort.
pub(super) struct EndedGrants(Option<BTreeSet<KeyAndGrant>>);

impl EndedGrants {
    /// Asks a cluster for its ended grants.
    pub(super) async fn of(target: &Target) -> Self {
        Self(list(target).await)
    }

    /// Prints the grants that have ended since `earlier` was read.
    pub(super) fn tell_since(&self, earlier: &Self) {
        let (Some(now), Some(earlier)) = (&self.0, &earlier.0) else {
            return;
        };

        for ended in now.difference(earlier) {
            tell(format_args!(
                "the API key {} has lost the role {}, since the target's namespace is deleted",
                ended.key_name,
                printable(&ended.grant)
            ));
        }
    }
}

async fn list(target: &Target) -> Option<BTreeSet<KeyAndGrant>> {
    let mut admin = target.admin().await.ok()?;
    let listed = admin.list_keys(ListKeysRequest {}).await.ok()?;

    let mut all = BTreeSet::new();
    for key in listed.into_inner().keys {
        all.extend(key.ended_grants.into_iter().map(|ended| KeyAndGrant {
            key_name: key.name.clone(),
            key_id: key.id.clone(),
            grant: ended.grant,
        }));
    }
    Some(all)
}
