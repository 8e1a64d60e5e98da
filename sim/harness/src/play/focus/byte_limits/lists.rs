//! Lists of large items. Their pages end at the limit in bytes, and together have every item once.

use futures_util::future::join_all;
use mainstay_base::limits::LIST_PAGE_SIZE_MAX;
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use crate::models::episode::{items, merged};
use crate::play::focus::caller::{Caller, data_of};
use crate::violation::{Invariant, ensure};

/// The names of all items begin with it. A list may have others, which do not count.
const PREFIX: &str = "listed-";

/// A kind of list, with JSON pointers into its pages and items.
struct Kind {
    method: &'static str,
    items: &'static str,
    name: &'static str,
    /// The large part of an item.
    data: &'static str,
    /// Whether a page ends with the item that passes the limit, and not before it. Such items are small in production.
    may_overshoot: bool,
}

const WORKFLOWS: Kind = Kind {
    method: "ListWorkflowExecutions",
    items: "/executions",
    name: "/execution/workflow_id",
    data: "/memo/fields/large/data",
    may_overshoot: false,
};
const NAMESPACES: Kind = Kind {
    method: "ListNamespaces",
    items: "/namespaces",
    name: "/namespace_info/name",
    data: "/namespace_info/description",
    may_overshoot: false,
};
const ENDPOINTS: Kind = Kind {
    method: "ListNexusEndpoints",
    items: "/endpoints",
    name: "/spec/name",
    data: "/spec/description/data",
    may_overshoot: true,
};
const WORKERS: Kind = Kind {
    method: "ListWorkers",
    items: "/workers_info",
    name: "/worker_heartbeat/worker_instance_key",
    data: "/worker_heartbeat/host_info/host_name",
    may_overshoot: false,
};

/// The name and the large part of an item.
type Item = (String, String);

pub(super) struct Lists {
    workflows: Vec<Item>,
    namespaces: Vec<Item>,
    endpoints: Vec<Item>,
}

impl Lists {
    pub(super) async fn fill(caller: &Caller<'_>) -> Self {
        let lists = Self {
            workflows: draw_items(draw(6..14)),
            namespaces: draw_items(4),
            endpoints: draw_items(4),
        };

        // Open and closed workflows are in different lists, which a page merges.
        let start = async |(name, data): &Item| {
            let memo = json!({"memo": {"fields": {"large": {"data": data}}}});
            caller.start(name, memo).await;
            if draw(0..2) == 0 {
                caller.terminate(name).await;
            }
        };
        join_all(lists.workflows.iter().map(start)).await;

        for (name, data) in &lists.namespaces {
            let request = json!({
                "namespace": name,
                "description": data,
                "workflow_execution_retention_period": "86400s",
            });
            caller.change("RegisterNamespace", request).await;
        }
        for (name, data) in &lists.endpoints {
            let target = json!({"worker": {"namespace": "default", "task_queue": name}});
            let spec = json!({"name": name, "description": {"data": data}, "target": target});
            caller
                .change("CreateNexusEndpoint", json!({"spec": spec}))
                .await;
        }

        check_workers(caller).await;
        lists
    }

    pub(super) async fn check(&self, reader: &Caller<'_>) {
        for query in ["", "ORDER BY WorkflowId", "ORDER BY StartTime DESC"] {
            let request = json!({"query": query});
            WORKFLOWS.check(reader, request, &self.workflows).await;
        }
        // This list catches up with the metadata group, which that of namespaces does not.
        ENDPOINTS.check(reader, json!({}), &self.endpoints).await;
        NAMESPACES.check(reader, json!({}), &self.namespaces).await;
    }
}

/// Only the memory of one node has the heartbeats of workers, so they are read back at once.
async fn check_workers(caller: &Caller<'_>) {
    let workers = draw_items(4);
    for (name, data) in &workers {
        let heartbeat = json!({"worker_instance_key": name, "host_info": {"host_name": data}});
        let request = json!({"worker_heartbeat": [heartbeat]});
        caller.change("RecordWorkerHeartbeat", request).await;
    }
    WORKERS.check(caller, json!({}), &workers).await;
}

/// In the order of their names. Some are larger than a whole page of the small alternative.
fn draw_items(count: u64) -> Vec<Item> {
    let item = |number| {
        (
            format!("{PREFIX}{number:02}"),
            data_of(draw(100..700) << draw(0..3)),
        )
    };
    (0..count).map(item).collect()
}

impl Kind {
    async fn check(&self, reader: &Caller<'_>, request: Value, expected: &[Item]) {
        let request = merged(request, json!({"page_size": 100}));
        let place = format!("{} {request}", self.method);
        let mut listed = Vec::new();

        for page in reader.pages(self.method, request).await {
            let on_page = self.items_of(&page);

            // Four characters of base64 are three bytes. An item that is larger than a page has one for itself.
            let counted = on_page.iter().rev().skip(self.may_overshoot.into());
            let bytes: usize = counted.map(|(_, data)| data.len() / 4 * 3).sum();
            ensure(
                on_page.len() == 1 || bytes <= LIST_PAGE_SIZE_MAX.get(),
                Invariant::ByteLimitsHold,
                || format!("{place}: a page has {bytes} bytes"),
            );
            listed.extend(on_page);
        }

        listed.sort();
        ensure(listed == expected, Invariant::ByteLimitsHold, || {
            let names = Vec::from_iter(listed.iter().map(|(name, _)| name));
            format!(
                "{place}: expected {} whole items, got {names:?}",
                expected.len()
            )
        });
    }

    fn items_of(&self, page: &Value) -> Vec<Item> {
        let text = |item: &Value, pointer| {
            let text = item.pointer(pointer).and_then(Value::as_str);
            text.unwrap_or_default().to_owned()
        };
        let all = page.pointer(self.items).map_or(&[][..], items).iter();
        all.map(|item| (text(item, self.name), text(item, self.data)))
            .filter(|(name, _)| name.starts_with(PREFIX))
            .collect()
    }
}
