//! An operator who tries what must be refused in every state of the cluster: it never succeeds, and the status says
//! whose mistake it is.

use std::time::Duration;

use mainstay_api::admin::{self, MemberChange};
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_api::temporal::operatorservice::v1 as operator;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use tonic::{Code, Status};

use crate::client::namespace::{Namespace, retry, succeed};
use crate::coverage;
use crate::violation::{Invariant, ensure};

/// No node, key or namespace has this name.
const UNKNOWN: &str = "unknown";
/// No run splits so often.
const UNKNOWN_SHARD: u32 = 10_000;

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct InvalidOperations {
    /// What is tried, in order.
    pub operations: Vec<Operation>,
    /// The pause after each.
    pub pause: Duration,
}

/// What must be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Operation {
    /// To split a shard that does not exist.
    SplitUnknownShard,
    /// To split the metadata group.
    SplitMetadataGroup,
    /// To move a replica between nodes that are no members.
    MoveBetweenUnknownNodes,
    /// To move a member's replica to a node that is no member.
    MoveToUnknownNode,
    /// To remove a node that is no member.
    RemoveUnknownNode,
    /// To drain one.
    DrainUnknownNode,
    /// To promote one.
    PromoteUnknownNode,
    /// To replace a member by one.
    ReplaceByUnknownNode,
    /// To remove a member by force, with the id of another cluster.
    ForceWithWrongClusterId,
    /// To release a cluster that was not restored.
    ReleaseUnheldCluster,
    /// To change the feature level without saying how.
    UpgradeWithoutAction,
    /// To revoke an API key that does not exist.
    RevokeUnknownKey,
    /// To register a namespace that exists.
    RegisterTwice,
    /// To register a namespace with a retention of less than a second, which no knob allows.
    RegisterWithShortRetention,
    /// To delete the server's own namespace.
    DeleteSystemNamespace,
    /// To add a search attribute with the name of a built-in one.
    AddReservedAttribute,
    /// To remove a built-in search attribute.
    RemoveSystemAttribute,
}

impl InvalidOperations {
    /// A fenced cluster may be released.
    pub(super) fn allow_for_fence(&mut self) {
        self.operations
            .retain(|operation| *operation != Operation::ReleaseUnheldCluster);
    }

    pub(super) fn draw(prng: &mut Prng) -> Self {
        let count = 4 + prng.below(12);
        let operations = (0..count)
            .map(|_| Operation::ALL[prng.below(Operation::ALL.len() as u64) as usize])
            .collect();
        Self {
            operations,
            pause: Duration::from_millis(prng.below(1_000)),
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        for operation in &self.operations {
            coverage::met("invalid-operation");
            let answer = operation.send(&namespace.reconnected()).await;
            let is_refused = answer
                .as_ref()
                .is_err_and(|status| status.code() == operation.refusal());
            ensure(is_refused, Invariant::InvalidOperationsAreRefused, || {
                format!(
                    "{operation:?} must get {:?}, and got {answer:?}",
                    operation.refusal()
                )
            });
            SimRuntime::sleep(self.pause).await;
        }
    }
}

impl Operation {
    const ALL: [Self; 17] = [
        Self::SplitUnknownShard,
        Self::SplitMetadataGroup,
        Self::MoveBetweenUnknownNodes,
        Self::MoveToUnknownNode,
        Self::RemoveUnknownNode,
        Self::DrainUnknownNode,
        Self::PromoteUnknownNode,
        Self::ReplaceByUnknownNode,
        Self::ForceWithWrongClusterId,
        Self::ReleaseUnheldCluster,
        Self::UpgradeWithoutAction,
        Self::RevokeUnknownKey,
        Self::RegisterTwice,
        Self::RegisterWithShortRetention,
        Self::DeleteSystemNamespace,
        Self::AddReservedAttribute,
        Self::RemoveSystemAttribute,
    ];

    fn refusal(self) -> Code {
        match self {
            Self::RevokeUnknownKey => Code::NotFound,
            Self::RegisterTwice => Code::AlreadyExists,
            Self::UpgradeWithoutAction
            | Self::RegisterWithShortRetention
            | Self::AddReservedAttribute
            | Self::RemoveSystemAttribute => Code::InvalidArgument,
            _ => Code::FailedPrecondition,
        }
    }

    async fn send(self, namespace: &Namespace) -> Result<(), Status> {
        match self {
            Self::SplitUnknownShard => split(namespace, UNKNOWN_SHARD).await,
            Self::SplitMetadataGroup => split(namespace, 0).await,
            Self::MoveBetweenUnknownNodes => move_away(namespace, UNKNOWN.into()).await,
            Self::MoveToUnknownNode => move_away(namespace, some_member(namespace).await).await,
            Self::RemoveUnknownNode => {
                change(namespace, MemberChange::Remove, UNKNOWN.into(), false).await
            }
            Self::DrainUnknownNode => {
                change(namespace, MemberChange::Drain, UNKNOWN.into(), false).await
            }
            Self::PromoteUnknownNode => {
                change(namespace, MemberChange::Promote, UNKNOWN.into(), false).await
            }
            Self::ReplaceByUnknownNode => {
                change(
                    namespace,
                    MemberChange::Replace,
                    some_member(namespace).await,
                    false,
                )
                .await
            }
            Self::ForceWithWrongClusterId => {
                change(
                    namespace,
                    MemberChange::Remove,
                    some_member(namespace).await,
                    true,
                )
                .await
            }
            Self::ReleaseUnheldCluster => retry!(
                namespace,
                admin.release_cluster,
                admin::ReleaseClusterRequest::default()
            )
            .map(drop),
            Self::UpgradeWithoutAction => retry!(
                namespace,
                admin.upgrade_cluster,
                admin::UpgradeClusterRequest::default()
            )
            .map(drop),
            Self::RevokeUnknownKey => retry!(
                namespace,
                admin.revoke_key,
                admin::RevokeKeyRequest {
                    key: UNKNOWN.into()
                }
            )
            .map(drop),
            Self::RegisterTwice => retry!(
                namespace,
                stub.register_namespace,
                namespace.register_request()
            )
            .map(drop),
            Self::RegisterWithShortRetention => {
                let request = api::RegisterNamespaceRequest {
                    namespace: UNKNOWN.into(),
                    workflow_execution_retention_period: Duration::from_millis(999).try_into().ok(),
                    ..Default::default()
                };
                retry!(namespace, stub.register_namespace, request).map(drop)
            }
            Self::DeleteSystemNamespace => {
                let request = operator::DeleteNamespaceRequest {
                    namespace: "temporal-system".into(),
                    ..Default::default()
                };
                retry!(namespace, operator.delete_namespace, request).map(drop)
            }
            Self::AddReservedAttribute => {
                let search_attributes =
                    [("WorkflowId".to_string(), IndexedValueType::Keyword as i32)].into();
                let request = operator::AddSearchAttributesRequest {
                    namespace: namespace.name.into(),
                    search_attributes,
                };
                retry!(namespace, operator.add_search_attributes, request).map(drop)
            }
            Self::RemoveSystemAttribute => {
                let search_attributes = vec!["WorkflowId".to_string()];
                let request = operator::RemoveSearchAttributesRequest {
                    namespace: namespace.name.into(),
                    search_attributes,
                };
                retry!(namespace, operator.remove_search_attributes, request).map(drop)
            }
        }
    }
}

/// The name of a member. That of a single server is empty.
async fn some_member(namespace: &Namespace) -> String {
    let status = succeed!(
        namespace,
        admin.get_cluster_status,
        admin::GetClusterStatusRequest {}
    );
    status
        .nodes
        .into_iter()
        .find_map(|node| node.member)
        .unwrap_or_default()
        .name
}

async fn split(namespace: &Namespace, shard: u32) -> Result<(), Status> {
    retry!(
        namespace,
        admin.split_shard,
        admin::SplitShardRequest { shard }
    )
    .map(drop)
}

async fn move_away(namespace: &Namespace, from: String) -> Result<(), Status> {
    retry!(
        namespace,
        admin.move_shard,
        admin::MoveShardRequest {
            shard: 1,
            from,
            to: UNKNOWN.into()
        }
    )
    .map(drop)
}

async fn change(
    namespace: &Namespace,
    change: MemberChange,
    node: String,
    force_quorum_loss: bool,
) -> Result<(), Status> {
    let (by, cluster) = (UNKNOWN.into(), UNKNOWN.into());
    let request = admin::ChangeMemberRequest {
        change: change as i32,
        node,
        by,
        force_quorum_loss,
        cluster,
    };
    retry!(namespace, admin.change_member, request).map(drop)
}
