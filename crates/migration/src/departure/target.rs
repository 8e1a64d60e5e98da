//! Whether the target can take a namespace at all: its version, its static settings, and the state of its namespace.

use futures_util::TryStreamExt;
use mainstay_api::close_rules::{Data, NOTICE_PREFIX};
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::enums::v1::{EventType, NamespaceState};
use mainstay_api::temporal::namespace::v1::NamespaceFilter;
use mainstay_api::temporal::workflowservice::v1 as api;
use tonic::Code;

use super::Departure;
use super::runs::{CACHE_LAG, TRY_AGAIN_AFTER};
use crate::runs::execution;
use crate::server::{call, unless};
use crate::temporal_admin::DescribeClusterRequest;
use crate::{Error, Result};

/// A release of Temporal, by its major and minor number.
pub(super) type Release = (u32, u32);

const OLDEST: Release = (1, 28);
/// Temporal calls its import experimental, so a later release gets a warning.
const NEWEST_TRIED: Release = (1, 32);

/// What is known of the target.
#[derive(Default)]
pub(super) struct Target {
    /// `None` if it does not say.
    release: Option<Release>,
    /// Empty while the namespace does not exist, or cannot be used.
    pub(super) namespace_id: String,
}

impl Target {
    /// Whether the target is known to be older than a release.
    pub(super) fn is_before(&self, release: Release) -> bool {
        self.release.is_some_and(|own| own < release)
    }

    /// The first release that can import an event, if the target is older.
    pub(super) fn lacks(&self, event: EventType) -> Option<Release> {
        let first = match event {
            EventType::WorkflowExecutionPaused | EventType::WorkflowExecutionUnpaused => (1, 30),
            EventType::WorkflowExecutionTimeSkippingTransitioned => (1, 32),
            _ => OLDEST,
        };
        (first > OLDEST && self.is_before(first)).then_some(first)
    }
}

fn release_of(version: &str) -> Option<Release> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

impl Departure {
    /// Reads the target's version and namespace, and reports as blockers what makes it unfit.
    pub(super) async fn examine_target(&self) -> Result<Target> {
        let release = self.examine_cluster().await?;
        let name = &self.migration.options.target;

        let info = self.target_namespace().await?;
        let info = info.and_then(|described| described.namespace_info);
        let namespace_id = match info {
            Some(info) if info.state() == NamespaceState::Registered => info.id,
            Some(_) => {
                let delete = self.migration.target.command("operator namespace delete");
                self.migration.block(
                    "namespace",
                    name,
                    "it is deprecated at the target, where it takes no starts ever again",
                    &format!("choose another name with --to-namespace, or delete it there with `{delete}`"),
                );
                String::new()
            }
            None => String::new(),
        };
        Ok(Target {
            release,
            namespace_id,
        })
    }

    /// Checks that the target takes imports, and returns its release.
    async fn examine_cluster(&self) -> Result<Option<Release>> {
        let block = |problem: &str, remedy: &str| {
            self.migration.block("target", "Temporal", problem, remedy);
        };

        let cluster = match self.migration.target.call(&DescribeClusterRequest {}).await {
            Err(error) if error.is(&[Code::Unimplemented, Code::PermissionDenied]) => {
                block(
                    &format!("its admin service, which imports runs, cannot be used: {error}"),
                    "give --to the frontend of a self-hosted Temporal, with the credentials of a system admin",
                );
                return Ok(None);
            }
            described => described?,
        };

        if !cluster.is_global_namespace_enabled {
            block(
                "it imports no runs, since clusterMetadata.enableGlobalNamespace is off",
                "set enableGlobalNamespace: true under clusterMetadata in its static configuration, and restart it. Its namespaces stay local",
            );
        }

        let version = cluster.server_version;
        let release = release_of(&version);
        if release.is_some_and(|release| release < OLDEST) {
            let (major, minor) = OLDEST;
            block(
                &format!("its version must be {major}.{minor} or later, and is {version}"),
                "upgrade it",
            );
        } else if release.is_none_or(|release| release > NEWEST_TRIED) {
            self.migration.warn(
                "target",
                "Temporal",
                &format!("the way back was not tried with version {version:?}"),
                "try it with a test namespace first",
            );
        }
        Ok(release)
    }

    /// Describes the target's namespace. `None` if it does not exist.
    pub(super) async fn target_namespace(&self) -> Result<Option<api::DescribeNamespaceResponse>> {
        let described = call!(self.migration.target, api::DescribeNamespaceRequest {}).await;
        let described = unless(described, &[Code::NotFound])?;

        // A replicated namespace would need events with the failover version of its cluster.
        if described.as_ref().is_some_and(|it| it.is_global_namespace) {
            return Err(Error::Refused(format!(
                "namespace {} at the target must be local, and is global. Choose another with --to-namespace",
                self.migration.options.target
            )));
        }
        Ok(described)
    }

    /// Creates the target's namespace like the source's, and returns its id.
    pub(super) async fn register_target(&self) -> Result<String> {
        let source = call!(self.migration.source, api::DescribeNamespaceRequest {}).await?;
        let info = source.namespace_info.unwrap_or_default();
        let config = source.config.unwrap_or_default();
        let registered = call!(
            self.migration.target,
            api::RegisterNamespaceRequest {
                description: info.description,
                owner_email: info.owner_email,
                data: without_notices(info.data),
                workflow_execution_retention_period: config.workflow_execution_retention_ttl
            }
        );
        unless(registered.await, &[Code::AlreadyExists])?;

        let described = call!(self.migration.target, api::DescribeNamespaceRequest {}).await?;
        Ok(described.namespace_info.unwrap_or_default().id)
    }

    /// Waits until the target's services know its namespace. For a while they remember that it did not exist.
    pub(super) async fn await_target_namespace(&self) -> Result<()> {
        let host = &self.migration.host;

        // They may also take its name for a namespace that was just deleted. Imports would go there and be read back from there,
        // and no answer of one host says what the others think. A namespace that is in the record has had this wait.
        let is_new = self.recorded(|record| record.target_namespace_id != self.target.namespace_id);
        if is_new && self.may_have_deleted_namesake().await? {
            host.sleep(CACHE_LAG.get()).await;
        }

        let deadline = host.uptime() + CACHE_LAG.get();
        let nobody = execution(IDENTITY, "");
        loop {
            match self.migration.target.describe(&nobody).await {
                Err(error) if error.is_namespace_not_found() && host.uptime() < deadline => {
                    host.sleep(TRY_AGAIN_AFTER.get()).await;
                }
                described => return described.map(drop),
            }
        }
    }

    /// Whether the target may still be deleting a namespace that had the same name. Temporal renames one when its deletion
    /// begins, and lists it at least until its caches have been refreshed.
    async fn may_have_deleted_namesake(&self) -> Result<bool> {
        let request = api::ListNamespacesRequest {
            namespace_filter: Some(NamespaceFilter {
                include_deleted: true,
            }),
            ..<_>::default()
        };
        let prefix = format!("{}-deleted-", self.migration.options.target);
        let is_namesake = |listed: api::DescribeNamespaceResponse| {
            let info = listed.namespace_info.unwrap_or_default();
            std::future::ready(info.name.starts_with(&prefix))
        };

        let found = self
            .migration
            .target
            .list(request)
            .try_any(is_namesake)
            .await;
        Ok(unless(found, &[Code::PermissionDenied])?.unwrap_or(true))
    }

    /// Whether the namespace into which the open runs were imported can be reached. An abort goes on without one that is gone.
    ///
    /// # Errors
    /// If the target has it under another name than the flags say. Its schedules would go on beside the source's.
    pub(super) async fn reaches_same_target(&self) -> Result<bool> {
        let refusal = match self.require_same_target().await {
            Ok(()) => return Ok(true),
            Err(Error::Call { .. }) => return Ok(false),
            Err(refusal) => refusal,
        };

        let by_id = api::DescribeNamespaceRequest {
            id: self.recorded(|record| record.target_namespace_id.clone()),
            ..<_>::default()
        };
        let described = self.migration.target.call(&by_id).await.ok();
        match described.and_then(|described| described.namespace_info) {
            Some(info) if info.state() == NamespaceState::Registered => Err(refusal),
            _ => Ok(false),
        }
    }

    /// Fails unless the flags name the namespace into which the open runs were imported.
    pub(super) async fn require_same_target(&self) -> Result<()> {
        let expected = self.recorded(|record| record.target_namespace_id.clone());
        let described = self.target_namespace().await?;
        let found = described.and_then(|described| described.namespace_info);

        match found {
            Some(info) if info.id == expected => Ok(()),
            _ => Err(Error::Refused(format!(
                "namespace {} at the target is not the one that this way back began with, whose id is {expected}. \
                 Repeat --to and --to-namespace as they were",
                self.migration.options.target
            ))),
        }
    }
}

/// The data of a namespace without its keys about close notices. Temporal would show their secret and URL to every reader.
fn without_notices(mut data: Data) -> Data {
    data.retain(|key, _| !key.starts_with(NOTICE_PREFIX));
    data
}

#[cfg(test)]
mod tests {
    use mainstay_api::close_rules::{SECRET, URL};

    use super::*;

    #[test]
    fn the_secrets_of_notices_stay_at_the_source() {
        let data = Data::from([SECRET, URL, "team"].map(|key| (key.to_owned(), String::new())));

        assert_eq!(Vec::from_iter(without_notices(data).into_keys()), ["team"]);
    }
}
