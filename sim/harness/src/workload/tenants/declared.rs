//! A namespace that every node declares at every start, each with an attribute of its own and with a retention, a data
//! value and an attribute type that contradict those of the others. An operator changes it while the nodes restart.
//!
//! It must exist once, have the attribute of each node that calls itself ready, and lose nothing. Its rules for
//! filters must wait for their feature level.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::pb::grpc::health::v1::HealthCheckRequest;
use mainstay_api::pb::grpc::health::v1::health_check_response::ServingStatus;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_api::temporal::namespace::v1::{NamespaceConfig, UpdateNamespaceInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::time::NANOS_PER_DAY;
use mainstay_base::{Prng, features};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use mainstay_visibility::FilterRules;

use super::{Kind, Tenant};
use crate::client::namespace::{Namespace, once, succeed};
use crate::fault::recent;
use crate::violation::{Invariant, ensure};

pub(super) const NAMESPACE: &str = "declared";
/// An attribute and a data key that the nodes declare differently.
const DISPUTED: &str = "Disputed";
/// The attribute that the operator adds, and the operator's value of the disputed key.
const OPERATOR: &str = "Operator";
const OPERATOR_RETENTION: Duration = Duration::from_hours(90 * 24);
const LOOK_EVERY: Duration = Duration::from_millis(700);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Declared {
    /// The time of the run at which the operator changes the namespace.
    pub changes_at: Duration,
    /// The time of the run until which the namespace is watched.
    pub until: Duration,
    /// Whether the cluster may be fenced or lose its lease. A node is then ready without its declaration.
    pub may_be_held: bool,
    /// Whether the cluster's feature level has the declared rules for filters. `None` if that changes in the run.
    pub has_filter_rules: Option<bool>,
}

/// The namespace as a linearizable read shows it.
#[derive(Debug)]
struct Observed {
    id: String,
    retention_s: i64,
    data: BTreeMap<String, String>,
    /// The type of each attribute, by its name.
    attributes: BTreeMap<String, String>,
}

impl Tenant {
    /// The tenant of declarations. It begins at once, to meet the first starts of the nodes.
    ///
    /// `fixed_level` is the feature level of the whole run, or None if an upgrade raises it.
    pub fn draw_declared(
        prng: &mut Prng,
        span: Duration,
        may_be_held: bool,
        fixed_level: Option<u32>,
    ) -> Self {
        let declared = Declared {
            changes_at: Duration::from_micros(prng.below(span.as_micros() as u64 / 2)),
            until: span + Duration::from_secs(5),
            may_be_held,
            has_filter_rules: fixed_level.map(|level| level >= features::FILTER_RULES),
        };
        Self {
            at: Duration::ZERO,
            kind: Kind::Declared(declared),
        }
    }

    /// What the node of this number declares for the tenant, if anything.
    #[must_use]
    pub fn declaration(&self, number: u8) -> Option<NamespaceRecord> {
        let Kind::Declared(_) = self.kind else {
            return None;
        };

        let disputed_type = match number % 2 {
            0 => IndexedValueType::Int,
            _ => IndexedValueType::Keyword,
        };
        Some(NamespaceRecord {
            name: NAMESPACE.into(),
            retention_ns: (40 + i64::from(number)) * NANOS_PER_DAY,
            data: BTreeMap::from([
                (DISPUTED.into(), number.to_string()),
                (own_name(number), number.to_string()),
                (FilterRules::KEY.into(), FilterRules::Postgres.name().into()),
            ]),
            search_attributes: BTreeMap::from([
                (DISPUTED.into(), disputed_type as i32),
                (own_name(number), IndexedValueType::Bool as i32),
            ]),
            ..NamespaceRecord::default()
        })
    }
}

/// The attribute and the data key that only the node of this number declares.
fn own_name(number: u8) -> String {
    format!("OfNode{number}")
}

impl Declared {
    /// For a cluster without faults, in which the tenant begins after twelve seconds.
    pub(super) const IDLE: Self = Self {
        changes_at: Duration::from_secs(15),
        until: Duration::from_secs(20),
        may_be_held: false,
        has_filter_rules: Some(true),
    };

    pub(super) async fn work(&self, namespace: &Namespace) {
        let mut last = observe(namespace).await;
        last = self.watch(namespace, last, self.changes_at).await;

        change(namespace).await;
        last.retention_s = OPERATOR_RETENTION.as_secs() as i64;
        last.data.insert(DISPUTED.into(), OPERATOR.into());
        last.attributes.insert(OPERATOR.into(), "Text".into());

        self.watch(namespace, last, self.until).await;
    }

    /// Reads the namespace again and again, at least once, and returns the last state.
    async fn watch(&self, namespace: &Namespace, mut last: Observed, until: Duration) -> Observed {
        loop {
            let node = draw(0..u64::from(namespace.machines())) as u8;
            let was_ready = is_ready(&namespace.only_at_node(node)).await;
            let next = observe(namespace).await;
            ensure(next.keeps(&last), Invariant::AcknowledgedEffects, || {
                format!("a declared namespace was {last:?}, and is {next:?}")
            });

            let may_be_held =
                self.may_be_held || recent::any_since(Duration::ZERO, |fault| fault == "fence");
            if was_ready && !may_be_held {
                self.check_is_complete(&next, node + 1);
            }

            let is_early =
                self.has_filter_rules == Some(false) && next.data.contains_key(FilterRules::KEY);
            ensure(!is_early, Invariant::GuardsAreExact, || {
                format!("a namespace has rules for filters before their level: {next:?}")
            });

            last = next;
            if trace::now() >= until {
                return last;
            }
            SimRuntime::sleep(LOOK_EVERY).await;
        }
    }

    /// Checks that the namespace has what the node of this number declares, which has called itself ready.
    fn check_is_complete(&self, observed: &Observed, number: u8) {
        let own = own_name(number);
        let has_own = observed.attributes.contains_key(&own) && observed.data.contains_key(&own);
        let lacks_rules =
            self.has_filter_rules == Some(true) && !observed.data.contains_key(FilterRules::KEY);

        ensure(
            has_own && !lacks_rules,
            Invariant::NamespacesAreKnown,
            || format!("a node that declares {own} is ready, and the namespace is {observed:?}"),
        );
    }
}

impl Observed {
    /// Whether this is the same namespace as `earlier`, and has at most gained attributes and data.
    fn keeps(&self, earlier: &Self) -> bool {
        let includes = |all: &BTreeMap<String, String>, part: &BTreeMap<String, String>| {
            part.iter().all(|(key, value)| all.get(key) == Some(value))
        };

        self.id == earlier.id
            && self.retention_s == earlier.retention_s
            && includes(&self.data, &earlier.data)
            && includes(&self.attributes, &earlier.attributes)
    }
}

async fn is_ready(node: &Namespace) -> bool {
    let request = HealthCheckRequest::default();
    let answer = once!(node, health.check, request, HEALTH_TIMEOUT);
    answer.is_ok_and(|answer| answer.status() == ServingStatus::Serving)
}

/// An update that changes nothing reads at the leader, where a description may come from a replica that lags.
async fn observe(namespace: &Namespace) -> Observed {
    let request = api::UpdateNamespaceRequest {
        namespace: namespace.name.into(),
        ..Default::default()
    };
    let answer = succeed!(namespace, stub.update_namespace, request);
    let info = answer.namespace_info.unwrap_or_default();
    let config = answer.config.unwrap_or_default();

    // A column is named by its type and a number, such as `Keyword01`.
    let columns = config.custom_search_attribute_aliases.into_iter();
    let attributes = columns.map(|(column, name)| {
        let kind = column.trim_end_matches(|letter: char| letter.is_ascii_digit());
        (name, kind.to_owned())
    });
    Observed {
        id: info.id,
        retention_s: config
            .workflow_execution_retention_ttl
            .unwrap_or_default()
            .seconds,
        data: info.data,
        attributes: attributes.collect(),
    }
}

/// The operator overrides what the nodes declare, and adds an attribute.
async fn change(namespace: &Namespace) {
    let request = api::UpdateNamespaceRequest {
        namespace: namespace.name.into(),
        update_info: Some(UpdateNamespaceInfo {
            data: BTreeMap::from([(DISPUTED.into(), OPERATOR.into())]),
            ..Default::default()
        }),
        config: Some(NamespaceConfig {
            workflow_execution_retention_ttl: OPERATOR_RETENTION.try_into().ok(),
            ..Default::default()
        }),
        ..Default::default()
    };
    succeed!(namespace, stub.update_namespace, request);

    namespace
        .add_search_attributes(&[(OPERATOR, IndexedValueType::Text)])
        .await;
}
