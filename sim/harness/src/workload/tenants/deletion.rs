//! Deletes a tenant's namespace with whatever is in it, and the Nexus endpoint of the same name.

use std::time::Duration;

use mainstay_api::temporal::operatorservice::v1 as operator;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use super::life_cycle::describe;
use crate::client::namespace::{Namespace, succeed};
use crate::client::{CALL_TIMEOUT, insist};
use crate::violation::{Invariant, ensure};

/// Returns when its record is gone, which is deleted last. Undelivered callbacks would delay that by ten minutes.
pub(super) async fn delete_namespace(namespace: &Namespace, has_callbacks: bool) {
    let by_name = api::DescribeNamespaceRequest {
        namespace: namespace.name.into(),
        ..Default::default()
    };
    let Some(info) = describe(namespace, by_name).await else {
        return;
    };
    let by_id = api::DescribeNamespaceRequest {
        id: info.id.clone(),
        ..Default::default()
    };
    let mut looks = 0..if has_callbacks { 10 } else { u32::MAX };
    while let Some(left) = describe(namespace, by_id.clone())
        .await
        .filter(|left| left.name == namespace.name || looks.next().is_some())
    {
        ensure(
            left.name.matches("-deleted-").count() <= 1,
            Invariant::AcknowledgedEffects,
            || {
                format!(
                    "a repeated deletion has renamed a namespace again: {}",
                    left.name
                )
            },
        );
        // The target of an endpoint cannot be deleted.
        let endpoints = operator::ListNexusEndpointsRequest {
            name: namespace.name.into(),
            ..Default::default()
        };
        for endpoint in succeed!(namespace, operator.list_nexus_endpoints, endpoints).endpoints {
            let request = operator::DeleteNexusEndpointRequest {
                id: endpoint.id,
                version: endpoint.version,
            };
            let _ = insist!(
                namespace.client.operator,
                CALL_TIMEOUT,
                delete_nexus_endpoint,
                request
            );
        }
        if left.name == namespace.name && draw(0..2) == 0 {
            let request = api::DeprecateNamespaceRequest {
                namespace: namespace.name.into(),
                security_token: "unused".into(),
            };
            let _ = insist!(
                namespace.client.stub,
                CALL_TIMEOUT,
                deprecate_namespace,
                request
            );
        }
        let request = operator::DeleteNamespaceRequest {
            namespace_id: info.id.clone(),
            namespace_delete_delay: Some(Default::default()),
            ..Default::default()
        };
        let _ = insist!(
            namespace.client.operator,
            CALL_TIMEOUT,
            delete_namespace,
            request
        );
        SimRuntime::sleep(Duration::from_secs(2)).await;
    }
}
