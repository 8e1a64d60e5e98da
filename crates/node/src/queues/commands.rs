//! Commands to workers: Nexus tasks on a worker's control queue. The only one tells it to cancel an activity.

use std::time::Duration;

use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::nexus::v1::{Request, StartOperationRequest, request::Variant};
use mainstay_api::temporal::worker::v1::{CancelActivityCommand, WorkerCommand, worker_command};
use mainstay_base::seal::SealKey;
use mainstay_base::{Knob, RunId};
use mainstay_runtime::Runtime;
use prost::Message;

use crate::nexus::tasks;
use crate::node::Node;
use crate::queues::fencing::fenced;
use crate::state::unwanted_attempts::Attempt;

const SERVICE: &str = "temporal.api.nexusservices.workerservice.v1.WorkerService";
const OPERATION: &str = "ExecuteCommands";
const REQUEST_TYPE: &str = "temporal.api.nexusservices.workerservice.v1.ExecuteCommandsRequest";

const TRIES: usize = 3;
const ANSWER_WITHIN: Knob<Duration> =
    Knob::near("queues commands: answer within", Duration::from_secs(10));
/// The commands that one entry causes are sent together.
const GATHER_FOR: Knob<Duration> =
    Knob::near("queues commands: gather for", Duration::from_millis(5));
/// A token holds several ids, and a task must fit into a message.
const COMMANDS_MAX: usize = 200;

#[derive(Clone, PartialEq, Message)]
struct ExecuteCommandsRequest {
    #[prost(message, repeated, tag = "1")]
    commands: Vec<WorkerCommand>,
}

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let (unwanted, key) = (
        &node.state().unwanted_attempts,
        SealKey::new(&node.config().cluster_id),
    );
    while !node.is_stopped() {
        node.sleep_or_wake(
            Knob::near("queues commands: wait in run", Duration::from_secs(60)).get(),
            unwanted.added.notified(),
        )
        .await;
        R::sleep(GATHER_FOR.get()).await;
        let released_ns = node.state().restored.released_ns();
        for (queue, tokens) in unwanted.take() {
            for some in tokens.chunks(COMMANDS_MAX) {
                R::spawn_supervised(
                    "worker command",
                    send(
                        node.clone(),
                        queue.clone(),
                        cancellation::<R>(key, released_ns, some),
                    ),
                );
            }
        }
    }
}

/// A worker finds an activity by the very bytes of its token.
fn cancellation<R: Runtime>(key: SealKey, released_ns: i64, tokens: &[Attempt]) -> Request {
    let cancel = |(token, started_ns): &Attempt| WorkerCommand {
        r#type: Some(worker_command::Type::CancelActivity(
            CancelActivityCommand {
                task_token: key
                    .close(&fenced(token.to_vec(), released_ns, *started_ns))
                    .into(),
            },
        )),
    };
    let metadata = [
        ("encoding", "binary/protobuf"),
        ("messageType", REQUEST_TYPE),
    ];
    let payload = Payload {
        metadata: metadata
            .into_iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
        data: ExecuteCommandsRequest {
            commands: tokens.iter().map(cancel).collect(),
        }
        .encode_to_vec()
        .into(),
        ..Payload::default()
    };
    let start = StartOperationRequest {
        service: SERVICE.into(),
        operation: OPERATION.into(),
        request_id: RunId::from_random(R::random()).to_string(),
        payload: Some(payload),
        ..StartOperationRequest::default()
    };
    Request {
        variant: Some(Variant::StartOperation(start)),
        capabilities: Some(Default::default()),
        ..Request::default()
    }
}

/// Any reply ends it: a worker that refuses a command would do so again.
async fn send<R: Runtime>(
    node: Node<R>,
    (namespace_id, queue): (String, String),
    request: Request,
) {
    let Some(namespace) = node.state().registry.by_id(&namespace_id) else {
        return;
    };
    for _ in 0..TRIES {
        let sent = tasks::dispatch_inbound(
            &node,
            &namespace,
            &queue,
            request.clone(),
            ANSWER_WITHIN.get(),
        )
        .await;
        if !matches!(sent, Ok(None)) || node.is_stopped() {
            return;
        }
    }
}
