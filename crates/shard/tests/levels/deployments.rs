//! A log of the metadata group with the life of a worker deployment, in which every field of its rows is set once.

use std::path::Path;

use bytes::Bytes;
use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{
    ChangeDeployment, Command, DeleteBuild, DeploymentLimits, DeploymentPoll, Empty, Entry,
    LookForPinned, SetCurrentBuild, SetRampingBuild, UpdateBuildMetadata, command::Op,
};
use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_base::features;
use prost::Message;

use crate::recorded;

const SECOND_NS: i64 = 1_000_000_000;

/// The changes, each a second after the one before.
fn changes() -> Vec<(&'static str, &'static str, Change)> {
    let poll = |queue: &str| DeploymentPoll {
        task_queue: queue.into(),
        r#type: TaskQueueType::Workflow as i32,
    };
    let current = |may_be_new| {
        Change::SetCurrent(SetCurrentBuild {
            may_be_new,
            busy_queues: vec![poll("a queue of another version")],
        })
    };
    let ramp = |ends, percentage| {
        let busy_queues = vec![poll("a queue of another version")];
        Change::SetRamping(SetRampingBuild {
            ends,
            percentage,
            may_be_new: true,
            busy_queues,
        })
    };
    let note = Payload {
        data: Bytes::from_static(b"1"),
        ..Payload::default()
    };
    let metadata = UpdateBuildMetadata {
        upserted: [("ticket".to_string(), note)].into(),
        removed: vec!["owner".into()],
    };
    vec![
        ("by-people", "", Change::Create(Empty {})),
        ("by-people", "1", Change::CreateVersion(Empty {})),
        ("by-people", "1", Change::Poll(poll("q"))),
        ("by-workers", "1", Change::Poll(poll("q"))),
        ("by-workers", "1", Change::Poll(poll("q2"))),
        ("by-workers", "1", current(false)),
        ("by-workers", "2", ramp(false, 12.5)),
        ("by-workers", "1", Change::UpdateMetadata(metadata)),
        ("by-workers", "3", current(true)),
        ("by-workers", "", ramp(true, 0.0)),
        (
            "by-workers",
            "1",
            Change::Look(LookForPinned {
                draining_since_ns: 9 * SECOND_NS,
                found_none: true,
            }),
        ),
        ("by-workers", "1", Change::Pin(Empty {})),
        ("by-workers", "", Change::SetManager("ops".into())),
        (
            "by-people",
            "1",
            Change::DeleteVersion(DeleteBuild {
                skips_drainage: true,
            }),
        ),
        ("by-people", "", Change::Delete(Empty {})),
    ]
}

/// Writes it beside the other logs of its level.
pub fn write(logs: &Path) {
    let entry = |(index, (name, build, change)): (u64, (&str, &str, Change))| {
        let change = ChangeDeployment {
            name: name.into(),
            build_id: build.into(),
            identity: "ops".into(),
            request_id: "r1".into(),
            conflict_token: if name == "by-people" {
                Bytes::from_static(b"not looked at")
            } else {
                Bytes::new()
            },
            polled_build_ids: vec!["4".into()],
            limits: Some(DeploymentLimits {
                deployments: 7,
                versions: 8,
                queues: 9,
                versions_of_queue: 10,
            }),
            change: Some(change),
        };
        let op = Some(Op::ChangeDeployment(change));
        let command = Some(Command {
            namespace_id: "n1".into(),
            op,
            ..Command::default()
        });
        let command_id = mainstay_shard::command_id(index as i64 * SECOND_NS, index);
        let (now_ns, version) = (
            index as i64 * SECOND_NS,
            features::OPERATION_CHANGE_DEPLOYMENT,
        );
        (
            index,
            Entry {
                command_id,
                now_ns,
                version,
                command,
                ..Entry::default()
            }
            .encode_to_vec()
            .into(),
        )
    };
    let entries: recorded::Entries = (1..).zip(changes()).map(entry).collect();
    recorded::write(&logs.join("deployments-0.log"), &entries);
}
