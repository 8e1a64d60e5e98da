//! Worker deployments as rows: of two changes at one time the second sees the first, and everything of a namespace goes with it.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{
    ChangeDeployment, Command, DeploymentPoll, Empty, Entry, RemoveNamespace, Reply,
    SetCurrentBuild, command::Op, reply,
};
use mainstay_api::temporal::enums::v1::{ResourceExhaustedCause, TaskQueueType};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_shard::{Effect, EntryOutcome, METADATA_GROUP, Shard};
use mainstay_storage::MemoryState;
use prost::Message;

struct Host {
    shard: Shard,
    index: u64,
    version: u32,
}

impl Host {
    fn new(version: u32) -> Self {
        Self {
            shard: Shard::new(METADATA_GROUP, Arc::new(MemoryState::default())),
            index: 0,
            version,
        }
    }

    fn apply(&mut self, namespace_id: &str, op: Op) -> (Result<Reply, Error>, Vec<Effect>) {
        self.index += 1;
        let command = Command {
            namespace_id: namespace_id.into(),
            op: Some(op),
            ..Command::default()
        };
        let (now_ns, version) = (self.index as i64, self.version);
        let entry = Entry {
            now_ns,
            version,
            command: Some(command),
            ..Entry::default()
        };
        let batch = [(self.index, entry.encode_to_vec().into())];
        let mut applied = self
            .shard
            .apply(&batch, Bytes::from_static(b"mark"))
            .expect("applies");
        let EntryOutcome { reply, effects } = applied.remove(0);
        (reply, effects)
    }

    fn change(
        &mut self,
        namespace_id: &str,
        change: ChangeDeployment,
    ) -> (Result<Reply, Error>, Vec<Effect>) {
        self.apply(namespace_id, Op::ChangeDeployment(change))
    }

    fn names(&self) -> Vec<String> {
        let all = self.shard.deployments().expect("reads");
        all.iter()
            .map(|deployment| format!("{}/{}", deployment.namespace_id, deployment.name))
            .collect()
    }
}

fn polled(name: &str, build: &str) -> ChangeDeployment {
    let poll = DeploymentPoll {
        task_queue: "q".into(),
        r#type: TaskQueueType::Workflow as i32,
    };
    ChangeDeployment {
        name: name.into(),
        build_id: build.into(),
        change: Some(Change::Poll(poll)),
        ..ChangeDeployment::default()
    }
}

fn made_current(build: &str, conflict_token: Bytes) -> ChangeDeployment {
    let change = Some(Change::SetCurrent(SetCurrentBuild::default()));
    ChangeDeployment {
        conflict_token,
        identity: "me".into(),
        change,
        ..polled("d", build)
    }
}

#[test]
fn of_two_changes_with_one_token_one_counts() {
    let mut host = Host::new(features::NEWEST);
    host.change("n", polled("d", "1"))
        .0
        .expect("a poll makes the version");
    let (reply, effects) = host.change("n", polled("d", "2"));
    let Some(reply::Reply::DeploymentChanged(changed)) = reply.expect("and another").reply else {
        panic!("no answer")
    };
    assert!(
        matches!(effects.as_slice(), [Effect::DeploymentPut(put)] if put.namespace_id == "n" && put.versions.len() == 2)
    );
    host.change("n", made_current("1", changed.conflict_token.clone()))
        .0
        .expect("the token is the last");
    let (late, effects) = host.change("n", made_current("2", changed.conflict_token));
    assert_eq!(
        (late, effects.len()),
        (
            Err(Error::FailedPrecondition("conflict token mismatch".into())),
            0
        )
    );
    let stored = host.shard.deployments().expect("reads").remove(0);
    assert_eq!(
        stored
            .routing
            .map(|routing| routing.current_build_id)
            .as_deref(),
        Some("1")
    );
}

#[test]
fn namespaces_have_deployments_of_their_own() {
    let mut host = Host::new(features::NEWEST);
    for (namespace, name) in [("n", "d"), ("n", "e"), ("o", "d")] {
        host.change(namespace, polled(name, "1"))
            .0
            .expect("is made");
    }
    let limits = Some(mainstay_api::log::DeploymentLimits {
        deployments: 2,
        ..Default::default()
    });
    let third = host
        .change(
            "n",
            ChangeDeployment {
                limits,
                ..polled("f", "1")
            },
        )
        .0;
    let cause = ResourceExhaustedCause::WorkerDeploymentLimits;
    assert_eq!(
        third,
        Err(Error::ResourceExhausted {
            cause,
            message: "reached maximum deployments in namespace (2)".into()
        })
    );
    host.change(
        "o",
        ChangeDeployment {
            limits,
            ..polled("f", "1")
        },
    )
    .0
    .expect("there is room");
    assert_eq!(host.names(), ["n/d", "n/e", "o/d", "o/f"]);
    let (_, effects) = host.apply(
        "",
        Op::RemoveNamespace(RemoveNamespace {
            namespace_id: "n".into(),
        }),
    );
    assert!(
        effects.contains(&Effect::DeploymentRemoved("n".into(), "e".into())),
        "{effects:?}"
    );
    assert_eq!(host.names(), ["o/d", "o/f"]);
}

#[test]
fn the_first_level_has_no_deployments() {
    let mut host = Host::new(features::FIRST);
    let create = ChangeDeployment {
        change: Some(Change::Create(Empty {})),
        ..polled("d", "")
    };
    assert!(matches!(
        host.change("n", create.clone()).0,
        Err(Error::Unimplemented(_))
    ));
    assert_eq!(host.names(), [""; 0]);
    let mut command = Command {
        op: Some(Op::ChangeDeployment(create)),
        ..Command::default()
    };
    let refused = mainstay_shard::fit(features::FIRST, &mut command).expect_err("nobody logs it");
    assert!(
        refused
            .to_string()
            .starts_with("worker deployments need feature level 2"),
        "{refused}"
    );
}
