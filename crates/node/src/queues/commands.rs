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
use crate::queues::fencing_token::with_fencing_token;
use crate::state::unwanted_attempts::Attempt;

const SERVICE: &str = "temporal.api.nexusservices.workerservice.v1.WorkerService";
const OPERATION: &str = "ExecuteCommands";
const REQUEST_TYPE: &str = "temporal.api.nexusservices.workerservice.v1.ExecuteCommandsRequest";

const TRIES: usize = 3;
const REPLY_TIMEOUT: Knob<Duration> =
    Knob::near("queues commands: answer within", Duration::from_secs(10));
/// How long to wait for more commands, so that those which one entry causes are sent together.
const GATHER_FOR: Knob<Duration> =
    Knob::near("queues commands: gather for", Duration::from_millis(5));
/// How many commands one task holds at most. A token holds several ids, and a task must fit into a message.
const COMMANDS_MAX: usize = 200;

#[derive(Clone, PartialEq, Message)]
struct ExecuteCommandsRequest {
    #[prost(message, repeated, tag = "1")]
    commands: Vec<WorkerCommand>,
}

/// Sends cancellations for unwanted attempts to their workers, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let unwanted = &node.state().unwanted_attempts;
    let key = SealKey::new(&node.config().cluster_id);

    while !node.is_stopped() {
        let idle_for = Knob::near("queues commands: wait in run", Duration::from_secs(60)).get();
        node.sleep_or_wake(idle_for, unwanted.added.notified())
            .await;
        R::sleep(GATHER_FOR.get()).await;

        let released_ns = node.state().restored.released_ns();
        for (queue, attempts) in unwanted.take() {
            for batch in attempts.chunks(COMMANDS_MAX) {
                let request = cancellation::<R>(key, released_ns, batch);
                R::spawn_supervised("worker command", send(node.clone(), queue.clone(), request));
            }
        }
    }
}

/// The Nexus request that tells a worker to cancel these attempts. `key` and `released_ns` are needed to rebuild their
/// task tokens: `key` seals a token, and `released_ns` is when the cluster began to work after a restore, or 0.
fn cancellation<R: Runtime>(key: SealKey, released_ns: i64, attempts: &[Attempt]) -> Request {
    let cancel = |(token, started_ns): &Attempt| {
        // A worker finds an activity by the bytes of its token, so they must be exactly those that it got with the task.
        let task_token = key.close(&with_fencing_token(
            token.to_vec(),
            released_ns,
            *started_ns,
        ));
        let command = CancelActivityCommand {
            task_token: task_token.into(),
        };
        WorkerCommand {
            r#type: Some(worker_command::Type::CancelActivity(command)),
        }
    };
    let commands = ExecuteCommandsRequest {
        commands: attempts.iter().map(cancel).collect(),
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
        data: commands.encode_to_vec().into(),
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

/// Sends a request to a worker's control queue, and retries only if no reply comes. A worker that refuses a command would do so again.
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
            REPLY_TIMEOUT.get(),
        )
        .await;
        let has_timed_out = matches!(sent, Ok(None));
        if !has_timed_out || node.is_stopped() {
            return;
        }
    }
}
