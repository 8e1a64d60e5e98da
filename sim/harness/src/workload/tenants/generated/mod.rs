//! Calls of all methods that concern one namespace, generated from their descriptors, and workers that answer in the same way.
//!
//! No model says what they must return. But none may fail inside the server, rows must follow histories, closed histories
//! must obey the grammar, replicas must agree, and the namespace can be deleted whatever is in it.

mod extremes;
mod invalid_fields;
mod messages;
mod texts;
mod vocabulary;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{join_all, select};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_base::{Prng, RunLimits};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use prost::Message;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use tonic::Code;

use crate::client::namespace::{Namespace, pick, retry, succeed};
use crate::client::{decode, passing};
use crate::descriptors::METHODS;
use crate::models::run_limits::impose_small_limits;
use crate::oracle::{event_grammar, run_limits};
use crate::violation::{Invariant, ensure, violated};
use crate::worker::progress::Progress;
use crate::worker::updates::Answers;
use messages::{Generator, Memory};

/// Also the name of its Nexus endpoint.
pub(super) const NAMESPACE: &str = "generated";
const CALLERS: usize = 4;
/// Short, since many calls wait for what never happens.
const DEADLINE: Duration = Duration::from_millis(2_500);

const PAGES_MAX: usize = 4;

/// Parts of the names of methods, or whole names after `=`, which are called most. A run prefers those of one topic, so that its calls meet
/// each other's entities.
pub(super) const TOPICS: &[(&str, &[&str])] = &[
    (
        "workflows",
        &[
            "WorkflowExecution",
            "QueryWorkflow",
            "MultiOperation",
            "Sticky",
        ],
    ),
    ("activities", &["Activity", "StartWorkflow", "WorkflowRule"]),
    ("schedules", &["Schedule"]),
    (
        "namespaces",
        &["Namespace", "SearchAttributes", "StartWorkflow"],
    ),
    ("nexus", &["Nexus", "StartWorkflow"]),
    (
        "deployments",
        &[
            "WorkerDeployment",
            "StartWorkflow",
            "WorkflowExecutionOptions",
        ],
    ),
    ("batches", &["Batch", "StartWorkflow", "StartActivity"]),
    (
        "workers",
        &[
            "TaskQueue",
            "Workers",
            "WorkerHeartbeat",
            "DescribeWorker",
            "Shutdown",
            "StartWorkflow",
        ],
    ),
    (
        "lists",
        &[
            "=StartWorkflowExecution",
            "=ListWorkflowExecutions",
            "=CountWorkflowExecutions",
            "=ExplainQuery",
            "=CreateWorkflowRule",
            "=DeleteWorkflowRule",
            "=ListWorkers",
            "TerminateWorkflow",
            "WorkerHeartbeat",
        ],
    ),
    (
        "calendars",
        &[
            "=UpdateSchedule",
            "=ListScheduleMatchingTimes",
            "=DescribeSchedule",
            "=CreateSchedule",
            "StartWorkflow",
        ],
    ),
];

/// These change the whole cluster or end the namespace. Scenarios with oracles for them call them. A repair of a message
/// that was not lost would deliver it twice.
const LEFT_OUT: &str = "AbortSplit ChangeMember CreateBackup CreateKey DeleteNamespace DeprecateNamespace EnforceAccess MoveShard PutArchive \
    FenceCluster PutArchival PutMigration ReleaseCluster RepairWorkflow RevokeKey RotateKey SplitShard UpgradeCluster";

/// Each poll, and the answers to its task by their frequency.
const WORKERS: [(&str, &[&str]); 3] = [
    (
        "PollWorkflowTaskQueue",
        &[
            COMPLETION,
            COMPLETION,
            COMPLETION,
            COMPLETION,
            COMPLETION,
            "RespondWorkflowTaskFailed",
        ],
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
    (
        "PollNexusTaskQueue",
        &[
            "RespondNexusTaskCompleted",
            "RespondNexusTaskCompleted",
            "RespondNexusTaskFailed",
        ],
    ),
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
    /// Whether filters, calendars and search attributes are random, and some payloads large.
    #[serde(default)]
    pub is_varied: bool,
    /// Whether its namespace has [`small_limits`].
    #[serde(default)]
    pub has_small_limits: bool,
    /// Whether it draws small limits for its runs.
    #[serde(default)]
    pub limits_its_runs: bool,
}

struct Caller<'a> {
    namespace: Namespace,
    memory: &'a Mutex<Memory>,
    tenant: &'a Generated,
}

impl Generated {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let (lasts, topic) = (
            Duration::from_secs(8 + prng.below(12)),
            prng.below(TOPICS.len() as u64) as usize,
        );
        let (optional_percent, has_callbacks) = (5 + prng.below(25), prng.below(3) == 0);
        let (extreme_percent, cancels) =
            ([0, 0, 3, 15][prng.below(4) as usize], prng.below(2) == 0);
        let is_varied = prng.below(2) == 0;
        let limits_its_runs = prng.below(2) == 0;
        Self {
            lasts,
            topic,
            optional_percent,
            has_callbacks,
            extreme_percent,
            cancels,
            is_varied,
            limits_its_runs,
            ..Self::default()
        }
    }

    pub(super) fn with_small_limits(topic: usize) -> Self {
        Self {
            lasts: Duration::from_secs(20),
            topic,
            optional_percent: 12,
            extreme_percent: 2,
            is_varied: true,
            has_small_limits: true,
            ..Self::default()
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let drawn_limits = if self.limits_its_runs {
            impose_small_limits(NAMESPACE)
        } else {
            None
        };

        namespace
            .add_search_attributes(&texts::ATTRIBUTES.map(|(name, kind, ..)| (name, kind)))
            .await;
        let (memory, methods, until) = (
            &Mutex::default(),
            &self.methods(),
            trace::now() + self.lasts,
        );
        let caller = || Caller {
            namespace: namespace.reconnected(),
            memory,
            tenant: self,
        };
        caller().call("CreateNexusEndpoint", &[]).await;
        if self.sweeps {
            let mut differences = Vec::new();
            for method in BTreeSet::from_iter(methods) {
                differences.extend(invalid_fields::sweep(self, namespace, method).await);
            }
            return ensure(
                differences.is_empty(),
                Invariant::InvalidOperationsAreRefused,
                || {
                    format!(
                        "against refused-fields.txt, these are {}",
                        differences.join(", ")
                    )
                },
            );
        }
        let callers = (0..CALLERS).map(|_| caller()).map(|caller| async move {
            while trace::now() < until {
                pause(1..150).await;
                let method = pick(methods);
                let (call, cancels) = (caller.call(method, &[]), self.cancels && draw(0..8) == 0);
                let patience = if cancels {
                    Duration::from_millis(draw(1..200))
                } else {
                    2 * DEADLINE
                };
                let _cancelled = SimRuntime::timeout(patience, call).await;
            }
        });
        let workers = WORKERS.map(|(poll, answers)| caller().serve(poll, answers));
        select(join_all(callers), join_all(workers)).await;
        check_histories(namespace, drawn_limits).await;
    }

    /// Each as often as its weight.
    fn methods(&self) -> Vec<&'static str> {
        let has = |name: &str, parts: &[&str]| parts.iter().any(|part| name.contains(part));
        let (_, topic) = TOPICS[self.topic % TOPICS.len()];
        let weight = |name: &str| match has(name, topic) {
            _ if topic
                .iter()
                .any(|part| part.strip_prefix('=') == Some(name)) =>
            {
                150
            }
            _ if has(
                name,
                &[
                    "Compute",
                    "Trigger",
                    "Archived",
                    "NexusCallers",
                    "DeleteNexusEndpoint",
                ],
            ) =>
            {
                1
            }
            true if has(name, &["Start", "CreateSchedule"]) => 40,
            true if has(
                name,
                &["Delete", "Terminate", "List", "Count", "Poll", "Create"],
            ) =>
            {
                5
            }
            true => 15,
            false => 1,
        };
        let names = METHODS
            .keys()
            .filter(|name| !LEFT_OUT.split(' ').any(|it| it == *name));
        names
            .flat_map(|name| vec![name.as_str(); weight(name)])
            .collect()
    }
}

/// Sleeps for a drawn number of milliseconds.
async fn pause(millis: Range<u64>) {
    SimRuntime::sleep(Duration::from_millis(draw(millis))).await;
}

impl Caller<'_> {
    async fn read_pages(
        &self,
        method: &MethodDescriptor,
        request: &[u8],
        mut page: DynamicMessage,
    ) -> Option<()> {
        for _ in 0..PAGES_MAX {
            let token = page
                .get_field_by_name("next_page_token")?
                .as_bytes()
                .filter(|it| !it.is_empty())?
                .to_vec();
            let mut next = request.to_vec();
            prost::encoding::bytes::encode(
                method
                    .input()
                    .get_field_by_name("next_page_token")?
                    .number(),
                &token,
                &mut next,
            );
            let answer = self
                .namespace
                .client
                .call_encoded(method, &next, DEADLINE)
                .await;
            page = answer
                .inspect_err(|status| _ = passing(method.name(), status))
                .ok()?;
        }
        Some(())
    }

    /// `given`: encoded fields that are merged into the generated ones.
    async fn call(&self, name: &str, given: &[u8]) -> Option<DynamicMessage> {
        let method = &METHODS[name];
        let request =
            Generator::new(&lock(self.memory), name, self.tenant).message(&method.input(), 0);
        let request = [&request, given].concat();
        // Also if it is not logged: each new hash map changes the order in later ones, and so the run.
        let text = DynamicMessage::decode(method.input(), &request[..])
            .expect("it was generated")
            .to_string();
        tracing::debug!("{name}: {text}");
        match self
            .namespace
            .client
            .call_encoded(method, &request, DEADLINE)
            .await
        {
            Ok(response) => {
                trace::event(format!("generated {name}: ok"));
                lock(self.memory).learn(name, &response);
                if self.tenant.is_varied && !name.starts_with("Poll") {
                    self.read_pages(method, &request, response.clone()).await;
                }
                Some(response)
            }
            Err(status) => {
                trace::event(format!(
                    "generated {name}: {:?} {}",
                    status.code(),
                    status.message()
                ));
                let _ = status.code() == Code::Unimplemented || passing(name, &status);
                None
            }
        }
    }

    async fn serve(self, poll: &str, answers: &[&str]) {
        loop {
            pause(10..100).await;
            let Some(task) = self
                .call(poll, &[])
                .await
                .filter(|task| task.has_field_by_name("task_token"))
            else {
                continue;
            };
            pause(1..pick(&[2, 2, 60, 1_000])).await;
            let answer = if task.has_field_by_name("query") {
                "RespondQueryTaskCompleted"
            } else {
                pick(answers)
            };
            let mut given = DynamicMessage::new(METHODS[answer].input());
            given.set_field_by_name(
                "task_token",
                task.get_field_by_name("task_token")
                    .expect("it has one")
                    .into_owned(),
            );
            let mut given = given.encode_to_vec();
            if answer == COMPLETION {
                let task: api::PollWorkflowTaskQueueResponse =
                    task.transcode_to().expect("it is one");
                let Answers { commands, messages } =
                    Answers::of(&Progress::default(), &task.messages);
                given.extend(
                    api::RespondWorkflowTaskCompletedRequest {
                        commands,
                        messages,
                        ..Default::default()
                    }
                    .encode_to_vec(),
                );
            }
            self.call(answer, &given).await;
        }
    }
}

async fn check_histories(namespace: &Namespace, drawn_limits: Option<RunLimits>) {
    let closed = namespace.list_request(
        "ExecutionStatus != 'Running' AND ExecutionStatus != 'Paused'",
        20,
    );
    for run in succeed!(namespace, stub.list_workflow_executions, closed).executions {
        let (name, execution) = (NAMESPACE.into(), run.execution.clone());
        let request = api::GetWorkflowExecutionHistoryRequest {
            namespace: name,
            execution,
            ..Default::default()
        };
        // A batch job may delete it.
        let page = retry!(namespace, stub.get_workflow_execution_history, request).ok();
        let Some(page) = page.filter(|page| page.next_page_token.is_empty()) else {
            continue;
        };
        let events = decode(page.history.as_ref());
        if let Err(offence) = event_grammar::check(&events) {
            events
                .iter()
                .for_each(|event| trace::event(format!("{event:?}")));
            violated(
                Invariant::EventGrammar,
                format!("{:?}: {offence}", run.execution),
            );
        }

        if let Some(limits) = drawn_limits
            && let Err(excess) = run_limits::check(&events, limits)
        {
            violated(
                Invariant::LimitsAreExact,
                format!("{:?}: {excess}", run.execution),
            );
        }
    }
}
