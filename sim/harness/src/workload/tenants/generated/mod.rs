//! Calls of all methods that concern one namespace, generated from their descriptors, and workers that answer in the same way.
//!
//! No model says what they must return. But none may fail inside the server, rows must follow histories, closed histories
//! must obey the grammar, replicas must agree, and the namespace can be deleted whatever is in it.

mod extremes;
mod invalid_fields;
mod messages;
mod vocabulary;

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{join_all, select};
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use prost::Message;
use prost_reflect::DynamicMessage;
use tonic::Code;

use super::namespace::{Namespace, pick, retry, succeed};
use crate::client::{decode, passing};
use crate::descriptors::METHODS;
use crate::oracle::event_grammar;
use crate::violation::{Invariant, ensure, violated};
use crate::worker::progress::Progress;
use crate::worker::updates::Answers;
use messages::{Generator, Memory};

/// Also the name of its Nexus endpoint.
pub(super) const NAMESPACE: &str = "generated";
const CALLERS: usize = 4;
/// Short, since many calls wait for what never happens.
const DEADLINE: Duration = Duration::from_millis(2_500);

/// Parts of the names of methods. A run prefers those of one line, so that its calls meet each other's entities.
const TOPICS: &[&[&str]] = &[
    &["WorkflowExecution", "QueryWorkflow", "MultiOperation", "Sticky"],
    &["Activity", "StartWorkflow", "WorkflowRule"],
    &["Schedule"],
    &["Namespace", "SearchAttributes", "StartWorkflow"],
    &["Nexus", "StartWorkflow"],
    &["WorkerDeployment", "StartWorkflow", "WorkflowExecutionOptions"],
    &["Batch", "StartWorkflow", "StartActivity"],
    &["TaskQueue", "Workers", "WorkerHeartbeat", "DescribeWorker", "Shutdown", "StartWorkflow"],
];

/// These change the whole cluster or end the namespace. Scenarios with oracles for them call them.
const LEFT_OUT: &str = "ChangeMember CreateBackup CreateKey DeleteNamespace DeprecateNamespace EnforceAccess MoveShard PutArchive \
    FenceCluster PutArchival PutMigration ReleaseCluster RevokeKey RotateKey SplitShard UpgradeCluster";

/// Each poll, and the answers to its task by their frequency.
const WORKERS: [(&str, &[&str]); 3] = [
    (
        "PollWorkflowTaskQueue",
        &[COMPLETION, COMPLETION, COMPLETION, COMPLETION, COMPLETION, "RespondWorkflowTaskFailed"],
    ),
    (
        "PollActivityTaskQueue",
        &[
            "RecordActivityTaskHeartbeat",
            "RecordActivityTaskHeartbeat",
            "RespondActivityTaskCompleted",
            "RespondActivityTaskFailed",
            "RespondActivityTaskCanceled",
        ],
    ),
    ("PollNexusTaskQueue", &["RespondNexusTaskCompleted", "RespondNexusTaskCompleted", "RespondNexusTaskFailed"]),
];
const COMPLETION: &str = "RespondWorkflowTaskCompleted";

/// The parameters of this tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Generated {
    /// For how long it calls.
    pub lasts: Duration,
    /// A place in `TOPICS`.
    pub topic: usize,
    /// How many of a hundred optional fields are set.
    pub optional_percent: u64,
    /// Whether requests have callbacks, which nobody answers.
    #[serde(default)]
    pub has_callbacks: bool,
    /// How many of a hundred numbers, durations and times are extreme.
    #[serde(default)]
    pub extreme_percent: u64,
    /// Whether callers give up some calls long before their deadline.
    #[serde(default)]
    pub cancels: bool,
    /// Whether it sends each field with an invalid value, in place of all other calls.
    #[serde(default)]
    pub sweeps: bool,
}

struct Caller<'a> {
    namespace: Namespace,
    memory: &'a Mutex<Memory>,
    tenant: &'a Generated,
}

impl Generated {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let (lasts, topic) = (Duration::from_secs(8 + prng.below(12)), prng.below(TOPICS.len() as u64) as usize);
        let (optional_percent, has_callbacks) = (5 + prng.below(25), prng.below(3) == 0);
        let (extreme_percent, cancels) = ([0, 0, 3, 15][prng.below(4) as usize], prng.below(2) == 0);
        Self { lasts, topic, optional_percent, has_callbacks, extreme_percent, cancels, sweeps: false }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        namespace.add_search_attributes(&[("a", IndexedValueType::Keyword), ("b", IndexedValueType::Text)]).await;
        let (memory, methods, until) = (&Mutex::default(), &self.methods(), trace::now() + self.lasts);
        let caller = || Caller { namespace: namespace.reconnected(), memory, tenant: self };
        caller().call("CreateNexusEndpoint", &[]).await;
        if self.sweeps {
            let mut differences = Vec::new();
            for method in BTreeSet::from_iter(methods) {
                differences.extend(invalid_fields::sweep(self, namespace, method).await);
            }
            return ensure(differences.is_empty(), Invariant::InvalidOperationsAreRefused, || {
                format!("against refused-fields.txt, these are {}", differences.join(", "))
            });
        }
        let callers = (0..CALLERS).map(|_| caller()).map(|caller| async move {
            while trace::now() < until {
                let (call, cancels) = (caller.call(pick(methods), &[]), self.cancels && draw(0..8) == 0);
                let patience = if cancels { Duration::from_millis(draw(1..200)) } else { 2 * DEADLINE };
                let _cancelled = SimRuntime::timeout(patience, call).await;
                SimRuntime::sleep(Duration::from_millis(draw(1..150))).await;
            }
        });
        select(join_all(callers), join_all(WORKERS.map(|(poll, answers)| caller().serve(poll, answers)))).await;
        check_histories(namespace).await;
    }

    /// Each as often as its weight.
    fn methods(&self) -> Vec<&'static str> {
        let has = |name: &str, parts: &[&str]| parts.iter().any(|part| name.contains(part));
        let weight = |name: &str| match has(name, TOPICS[self.topic % TOPICS.len()]) {
            _ if has(name, &["Compute", "Trigger", "Archived", "NexusCallers", "DeleteNexusEndpoint"]) => 1,
            true if has(name, &["Start", "CreateSchedule"]) => 40,
            true if has(name, &["Delete", "Terminate", "List", "Count", "Poll", "Create"]) => 5,
            true => 15,
            false => 1,
        };
        let names = METHODS.keys().filter(|name| !LEFT_OUT.split(' ').any(|it| it == *name));
        names.flat_map(|name| vec![name.as_str(); weight(name)]).collect()
    }
}

impl Caller<'_> {
    /// `given`: encoded fields that are merged into the generated ones.
    async fn call(&self, name: &str, given: &[u8]) -> Option<DynamicMessage> {
        let method = &METHODS[name];
        let request = Generator::new(&lock(self.memory), name, self.tenant).message(&method.input(), 0);
        let request = [&request, given].concat();
        tracing::debug!("{name}: {}", DynamicMessage::decode(method.input(), &request[..]).expect("it was generated"));
        match self.namespace.client.call_encoded(method, &request, DEADLINE).await {
            Ok(response) => {
                trace::event(format!("generated {name}: ok"));
                lock(self.memory).learn(name, &response);
                Some(response)
            }
            Err(status) => {
                trace::event(format!("generated {name}: {:?} {}", status.code(), status.message()));
                let _ = status.code() == Code::Unimplemented || passing(name, &status);
                None
            }
        }
    }

    async fn serve(self, poll: &str, answers: &[&str]) {
        loop {
            SimRuntime::sleep(Duration::from_millis(draw(10..100))).await;
            let Some(task) = self.call(poll, &[]).await.filter(|task| task.has_field_by_name("task_token")) else {
                continue;
            };
            SimRuntime::sleep(Duration::from_millis(pick(&[1, 1, 30, 500]))).await;
            let answer = if task.has_field_by_name("query") { "RespondQueryTaskCompleted" } else { pick(answers) };
            let mut given = DynamicMessage::new(METHODS[answer].input());
            given.set_field_by_name(
                "task_token",
                task.get_field_by_name("task_token").expect("it has one").into_owned(),
            );
            let mut given = given.encode_to_vec();
            if answer == COMPLETION {
                let task: api::PollWorkflowTaskQueueResponse = task.transcode_to().expect("it is one");
                let Answers { commands, messages } = Answers::of(&Progress::default(), &task.messages);
                given.extend(
                    api::RespondWorkflowTaskCompletedRequest { commands, messages, ..Default::default() }
                        .encode_to_vec(),
                );
            }
            self.call(answer, &given).await;
        }
    }
}

async fn check_histories(namespace: &Namespace) {
    let closed = namespace.list_request("ExecutionStatus != 'Running' AND ExecutionStatus != 'Paused'", 20);
    for run in succeed!(namespace, stub.list_workflow_executions, closed).executions {
        let (name, execution) = (NAMESPACE.into(), run.execution.clone());
        let request = api::GetWorkflowExecutionHistoryRequest { namespace: name, execution, ..Default::default() };
        // A batch job may delete it.
        let page = retry!(namespace, stub.get_workflow_execution_history, request).ok();
        let Some(page) = page.filter(|page| page.next_page_token.is_empty()) else { continue };
        let events = decode(page.history.as_ref());
        if let Err(offence) = event_grammar::check(&events) {
            events.iter().for_each(|event| trace::event(format!("{event:?}")));
            violated(Invariant::EventGrammar, format!("{:?}: {offence}", run.execution));
        }
    }
}
