//! What a client is told if a command was sent to a leader more than once.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_api::log::{Command, command::Op};
use mainstay_api::peer::{self, answer::Answer, call};
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::sync::lock;
use mainstay_consensus::Handler;
use mainstay_engine::Error;
use mainstay_node::Service;
use prost::Message;

use crate::cluster::{Cluster, namespace};

/// The service number of calls between nodes.
const SERVICE: u16 = 3;

/// A leader that sheds every command. The first attempt for a workflow whose id begins with `lost` has an unknown outcome.
#[derive(Default)]
struct Overloaded {
    seen: Mutex<BTreeSet<String>>,
}

impl Overloaded {
    fn answer(&self, body: Bytes) -> Result<Bytes, String> {
        let Some(call::Call::Execute(execute)) = peer::Call::decode(body).expect("is a call").call
        else {
            return Err("only commands are answered".into());
        };
        let id = execute.command.unwrap_or_default().workflow_id;
        if id.starts_with("lost") && lock(&self.seen).insert(id) {
            return Err("the answer is lost".into());
        }
        let shed = Error::ResourceExhausted {
            cause: ResourceExhaustedCause::SystemOverloaded,
            message: "busy".into(),
        };
        Ok(peer::Answer {
            answer: Some(Answer::Refused(shed.into())),
        }
        .encode_to_vec()
        .into())
    }
}

impl Handler for Overloaded {
    fn handle(&self, _: u64, body: Bytes) -> mainstay_consensus::peer::ResponseFuture {
        Box::pin(std::future::ready(self.answer(body)))
    }
}

/// What the first node answers to commands, of those that another node's shards take.
async fn refusals(cluster: &Cluster, prefix: &str) -> Vec<Error> {
    let mut refusals = Vec::new();
    for number in 0..20 {
        let command = Command {
            namespace_id: namespace(cluster.node(0)).id.clone(),
            workflow_id: format!("{prefix}-{number}"),
            op: Some(Op::SignalWorkflow(Default::default())),
            ..Command::default()
        };
        let refusal = cluster.node(0).execute(command).await.err();
        refusals.extend(refusal.filter(|error| error.to_string().contains("busy")));
    }
    refusals
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_may_have_been_applied_is_not_reported_as_shed() {
    let cluster = Cluster::new(3).await;
    let leader = Arc::new(Overloaded::default());
    for at in [1, 2] {
        cluster.peers(at).register(SERVICE, leader.clone());
    }
    let repeated = refusals(&cluster, "lost").await;
    assert!(
        !repeated.is_empty()
            && repeated
                .iter()
                .all(|error| matches!(error, Error::Unavailable(_))),
        "{repeated:?}"
    );
    let first = refusals(&cluster, "first").await;
    assert!(
        first
            .iter()
            .any(|error| matches!(error, Error::ResourceExhausted { .. })),
        "{first:?}"
    );
    cluster.stop().await;
}
