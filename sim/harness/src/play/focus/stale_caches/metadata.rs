//! Namespaces with all that can be set in them, and Nexus endpoints: how each is created, changed, deleted and asked for.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use serde_json::{Value, json};

use crate::client::namespace::pick;
use crate::models::episode::{items, merged, unique};
use crate::play::focus::caller::Caller;
use crate::violation::{Invariant, ensure};

const NAMESPACES: [&str; 2] = ["cached-a", "cached-b"];
const ENDPOINTS: [&str; 2] = ["cached-a", "cached-b"];
/// The name of the search attribute, the rule, the task queues and the deployment of each namespace.
const NAME: &str = "Cached";
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What becomes of a piece of metadata while the node is away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Untouched,
    Changed,
    Deleted,
    /// Another one gets its name.
    Recreated,
    /// It does not exist before.
    Created,
}

impl Fate {
    /// Deletions are more likely, since a snapshot says nothing of them.
    pub(super) fn draw() -> Self {
        use Fate::{Changed, Created, Deleted, Recreated, Untouched};
        pick(&[
            Untouched, Changed, Changed, Deleted, Deleted, Recreated, Recreated, Created,
        ])
    }

    pub(super) fn deletes(self) -> bool {
        matches!(self, Self::Deleted | Self::Recreated)
    }

    pub(super) fn creates(self) -> bool {
        matches!(self, Self::Created | Self::Recreated)
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Settings,
    SearchAttribute,
    Rule,
    QueueConfiguration,
    QueueLimits,
    Deployment,
    /// It belongs to no namespace, and has the name that others have for theirs.
    Endpoint,
}

const KINDS_IN_A_NAMESPACE: [Kind; 6] = [
    Kind::Settings,
    Kind::SearchAttribute,
    Kind::Rule,
    Kind::QueueConfiguration,
    Kind::QueueLimits,
    Kind::Deployment,
];

/// One piece of metadata.
struct Item {
    kind: Kind,
    namespace: &'static str,
    fate: Fate,
}

struct Tenant {
    namespace: &'static str,
    fate: Fate,
    items: Vec<Item>,
}

/// All metadata of a run, with its fate.
pub(super) struct Metadata {
    tenants: Vec<Tenant>,
    endpoints: Vec<Item>,
}

/// The ids of the namespaces that existed before the node left, by name.
pub(super) type OldIds = BTreeMap<&'static str, String>;

/// A request whose answer is the same at all nodes.
#[derive(Debug)]
pub(super) struct Question {
    method: &'static str,
    request: Value,
}

impl Question {
    pub(super) async fn ask(&self, caller: &Caller<'_>) -> Value {
        let mut pages = caller.pages(self.method, self.request.clone()).await;
        for page in pages.iter_mut().filter_map(Value::as_object_mut) {
            // These are of the moment, and no metadata.
            for field in ["pollers", "stats", "running", "next_page_token"] {
                page.remove(field);
            }
        }
        pages.into()
    }
}

impl Metadata {
    pub(super) fn draw() -> Self {
        let item = |kind, namespace| Item {
            kind,
            namespace,
            fate: Fate::draw(),
        };
        let tenant = |namespace| Tenant {
            namespace,
            fate: Fate::draw(),
            items: KINDS_IN_A_NAMESPACE
                .map(|kind| item(kind, namespace))
                .into(),
        };
        Self {
            tenants: NAMESPACES.map(tenant).into(),
            endpoints: ENDPOINTS.map(|name| item(Kind::Endpoint, name)).into(),
        }
    }

    /// Creates what exists before the node leaves.
    pub(super) async fn create(&self, operator: &Caller<'_>) -> OldIds {
        for endpoint in &self.endpoints {
            if endpoint.fate != Fate::Created {
                endpoint.create(operator).await;
            }
        }

        let existing = self.tenants.iter().filter(|it| it.fate != Fate::Created);
        let created =
            existing.map(async |tenant| (tenant.namespace, tenant.create(operator).await));
        join_all(created).await.into_iter().collect()
    }

    /// Lets everything meet its fate.
    pub(super) async fn change(&self, operator: &Caller<'_>) {
        let tenants = self.tenants.iter().map(|tenant| tenant.meet_fate(operator));
        let endpoints = self.endpoints.iter().map(|item| item.meet_fate(operator));
        join(join_all(tenants), join_all(endpoints)).await;
    }

    /// Waits until nothing is left of the deleted namespaces.
    pub(super) async fn await_deletions(&self, operator: &Caller<'_>, old_ids: &OldIds) {
        for tenant in self.tenants.iter().filter(|it| it.fate.deletes()) {
            let by_id = json!({"namespace": "", "id": old_ids[tenant.namespace]});
            while operator.read("DescribeNamespace", by_id.clone()).await["refused"].is_null() {
                SimRuntime::sleep(LOOK_EVERY).await;
            }
        }
    }

    pub(super) fn questions(&self, old_ids: &OldIds) -> Vec<Question> {
        let mut questions = vec![
            ("WhoAmI", json!({})),
            ("ListKeys", json!({})),
            ("ListNamespaces", json!({})),
            ("ListNexusEndpoints", json!({})),
        ];
        for id in old_ids.values() {
            questions.push(("DescribeNamespace", json!({"namespace": "", "id": id})));
        }
        for name in ENDPOINTS {
            questions.push(("ListNexusEndpoints", json!({"name": name})));
            questions.push(("GetNexusCallers", json!({"endpoint": name})));
        }

        let queue = |kind: &str| json!({"task_queue": {"name": NAME}, "task_queue_type": kind, "report_config": true});
        for namespace in NAMESPACES {
            let in_namespace = [
                ("DescribeNamespace", json!({})),
                ("ListSearchAttributes", json!({})),
                ("ListWorkflowRules", json!({})),
                ("DescribeTaskQueue", queue("TASK_QUEUE_TYPE_ACTIVITY")),
                ("DescribeTaskQueue", queue("TASK_QUEUE_TYPE_WORKFLOW")),
                ("GetTaskQueueLimits", json!({"task_queue": NAME})),
                ("ListWorkerDeployments", json!({})),
                ("DescribeWorkerDeployment", json!({"deployment_name": NAME})),
            ];
            for (method, request) in in_namespace {
                questions.push((method, merged(request, json!({"namespace": namespace}))));
            }
        }

        let question = |(method, request)| Question { method, request };
        questions.into_iter().map(question).collect()
    }

    /// A node starts workflows in the namespaces that exist, and in no other. A namespace that was made again is empty.
    pub(super) async fn check_is_usable(&self, at_node: &Caller<'_>) {
        for Tenant {
            namespace, fate, ..
        } in &self.tenants
        {
            let request = json!({
                "namespace": namespace,
                "workflow_id": "before",
                "workflow_type": {"name": "focused"},
                "task_queue": {"name": "unpolled"},
                "request_id": "after",
            });
            let answer = at_node.read("StartWorkflowExecution", request).await;

            let expected = match fate {
                Fate::Untouched | Fate::Changed => json!("AlreadyExists"),
                Fate::Deleted => json!("NotFound"),
                Fate::Recreated | Fate::Created => Value::Null,
            };
            ensure(
                answer["refused"] == expected,
                Invariant::MetadataCachesAreFresh,
                || format!("{namespace} is {fate:?}, and a start there is answered with {answer}"),
            );
        }
    }
}

impl Tenant {
    /// Returns the id of the namespace.
    async fn create(&self, operator: &Caller<'_>) -> String {
        let id = self.register(operator).await;

        // A shard learns of a namespace with its first command.
        let more = json!({"namespace": self.namespace, "task_queue": {"name": "unpolled"}});
        operator.start("before", more).await;

        for item in self.items.iter().filter(|it| it.fate != Fate::Created) {
            item.create(operator).await;
        }
        id
    }

    async fn register(&self, operator: &Caller<'_>) -> String {
        operator.in_namespace(self.namespace).register().await
    }

    async fn meet_fate(&self, operator: &Caller<'_>) {
        if self.fate == Fate::Changed {
            for item in &self.items {
                item.meet_fate(operator).await;
            }
        }
        if self.fate.deletes() {
            let request = json!({"namespace": self.namespace, "namespace_delete_delay": "0s"});
            operator.change("DeleteNamespace", request).await;
        }

        // The new namespace lacks some of what the old one had.
        if self.fate.creates() {
            self.register(operator).await;
            for item in self.items.iter().filter(|it| !it.fate.deletes()) {
                item.create(operator).await;
            }
        }
    }
}

impl Item {
    async fn meet_fate(&self, operator: &Caller<'_>) {
        if self.fate == Fate::Changed {
            self.change(operator).await;
        }
        if self.fate.deletes() {
            self.delete(operator).await;
        }
        if self.fate.creates() {
            self.create(operator).await;
        }
    }

    async fn call(&self, operator: &Caller<'_>, method: &'static str, request: Value) -> Value {
        let request = merged(request, json!({"namespace": self.namespace}));
        operator.change(method, request).await
    }

    /// Each call draws other values.
    async fn create(&self, operator: &Caller<'_>) {
        let number = draw(1..1_000);
        let (method, request) = match self.kind {
            Kind::Settings => (
                "UpdateNamespace",
                json!({
                    "update_info": {"description": unique(), "data": {"key": unique()}},
                    "config": {
                        "workflow_execution_retention_ttl": format!("{}s", (30 + number) * 86_400),
                        "bad_binaries": {"binaries": {NAME: {"reason": unique()}}},
                    },
                }),
            ),
            Kind::SearchAttribute => {
                let kind = pick(&["INDEXED_VALUE_TYPE_INT", "INDEXED_VALUE_TYPE_KEYWORD"]);
                (
                    "AddSearchAttributes",
                    json!({"search_attributes": {NAME: kind}}),
                )
            }
            Kind::Rule => (
                "CreateWorkflowRule",
                json!({"spec": {
                    "id": NAME,
                    "activity_start": {"predicate": format!("ActivityType = '{number}'")},
                    "actions": [{"activity_pause": {}}],
                }}),
            ),
            Kind::QueueConfiguration => {
                let rate = json!({"rate_limit": {"requests_per_second": number}});
                let changes = json!({
                    "update_queue_rate_limit": rate,
                    "update_fairness_key_rate_limit_default": rate,
                    "set_fairness_weight_overrides": {"key": number},
                });
                ("UpdateTaskQueueConfig", merged(activity_queue(), changes))
            }
            Kind::QueueLimits => (
                "SetTaskQueueLimits",
                json!({"task_queue": NAME, "allow_unknown": true, "max_running": number}),
            ),
            Kind::Deployment => return self.deploy(operator).await,
            Kind::Endpoint => {
                let request = json!({"spec": self.endpoint_spec()});
                operator.change("CreateNexusEndpoint", request).await;
                return;
            }
        };
        self.call(operator, method, request).await;
    }

    async fn change(&self, operator: &Caller<'_>) {
        match self.kind {
            Kind::Settings | Kind::QueueConfiguration | Kind::QueueLimits | Kind::Deployment => {
                self.create(operator).await;
            }
            // These cannot be changed in place.
            Kind::SearchAttribute | Kind::Rule => {
                self.delete(operator).await;
                self.create(operator).await;
            }
            Kind::Endpoint => {
                let spec = json!({"spec": self.endpoint_spec()});
                let request = merged(self.endpoint_version(operator).await, spec);
                operator.change("UpdateNexusEndpoint", request).await;

                let callers = json!({"endpoint": self.namespace, "namespaces": ["default"]});
                operator.change("SetNexusCallers", callers).await;
            }
        }
    }

    async fn delete(&self, operator: &Caller<'_>) {
        let (method, request) = match self.kind {
            Kind::Settings => ("UpdateNamespace", json!({"delete_bad_binary": NAME})),
            Kind::SearchAttribute => (
                "RemoveSearchAttributes",
                json!({"search_attributes": [NAME]}),
            ),
            Kind::Rule => ("DeleteWorkflowRule", json!({"rule_id": NAME})),
            Kind::QueueConfiguration => {
                let changes = json!({
                    "update_queue_rate_limit": {},
                    "update_fairness_key_rate_limit_default": {},
                    "unset_fairness_weight_overrides": ["key"],
                });
                ("UpdateTaskQueueConfig", merged(activity_queue(), changes))
            }
            Kind::QueueLimits => (
                "SetTaskQueueLimits",
                json!({"task_queue": NAME, "allow_unknown": true, "clear": true}),
            ),
            Kind::Deployment => {
                self.delete_versions(operator).await;
                ("DeleteWorkerDeployment", json!({"deployment_name": NAME}))
            }
            Kind::Endpoint => {
                let request = self.endpoint_version(operator).await;
                operator.change("DeleteNexusEndpoint", request).await;
                return;
            }
        };
        self.call(operator, method, request).await;
    }

    /// A worker of a new version polls, and that version becomes the current one.
    async fn deploy(&self, operator: &Caller<'_>) {
        let build_id = unique();
        let poll = json!({
            "task_queue": {"name": NAME},
            "deployment_options": {
                "deployment_name": NAME,
                "build_id": build_id,
                "worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED",
            },
        });
        let version = json!({
            "namespace": self.namespace,
            "deployment_version": {"deployment_name": NAME, "build_id": build_id},
        });

        // Amid a change of leaders, a poll may end before it has registered its version.
        let describe = || operator.read("DescribeWorkerDeploymentVersion", version.clone());
        while !describe().await["refused"].is_null() {
            self.call(operator, "PollWorkflowTaskQueue", poll.clone())
                .await;
        }
        self.make_current(operator, &build_id).await;
    }

    /// An empty build id stands for the workers without a version.
    async fn make_current(&self, operator: &Caller<'_>, build_id: &str) {
        let request = json!({
            "deployment_name": NAME,
            "build_id": build_id,
            "ignore_missing_task_queues": true,
        });
        self.call(operator, "SetWorkerDeploymentCurrentVersion", request)
            .await;
    }

    async fn delete_versions(&self, operator: &Caller<'_>) {
        self.make_current(operator, "").await;
        let described = self
            .call(
                operator,
                "DescribeWorkerDeployment",
                json!({"deployment_name": NAME}),
            )
            .await;

        for summary in items(&described["worker_deployment_info"]["version_summaries"]) {
            let request = json!({
                "namespace": self.namespace,
                "deployment_version": summary["deployment_version"],
                "skip_drainage": true,
            });
            // It is refused while its last poll is recent.
            let delete = || operator.read("DeleteWorkerDeploymentVersion", request.clone());
            while !delete().await["refused"].is_null() {
                SimRuntime::sleep(LOOK_EVERY).await;
            }
        }
    }

    /// Nobody calls it.
    fn endpoint_spec(&self) -> Value {
        let worker = json!({"worker": {"namespace": "default", "task_queue": unique()}});
        let external = json!({"external": {"url": format!("http://host-{}.invalid", unique())}});
        let target = if draw(0..2) == 0 { worker } else { external };
        json!({"name": self.namespace, "target": target})
    }

    /// The fields by which a request names the endpoint as it is now.
    async fn endpoint_version(&self, operator: &Caller<'_>) -> Value {
        let by_name = json!({"name": self.namespace});
        let listed = operator.read("ListNexusEndpoints", by_name).await;
        let endpoint = &listed["endpoints"][0];
        json!({"id": endpoint["id"], "version": endpoint["version"]})
    }
}

fn activity_queue() -> Value {
    json!({"task_queue": NAME, "task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY"})
}
