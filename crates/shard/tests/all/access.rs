//! API keys and settings of access control: of two changes at one time one counts, and a snapshot has them all.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{Command, Entry, PutAccess, Reply, command::Op, put_access::Row};
use mainstay_api::record::{AccessRecord, KeyRecord};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_shard::{Effect, EntryOutcome, METADATA_GROUP, Shard, command_id};
use mainstay_storage::{MemoryState, StateBatch, StateStore};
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

    /// The same rows in another store, as a replica has them that got a snapshot.
    fn of_snapshot(from: &Self) -> Self {
        let (store, first, end, _) = from.shard.range();
        let (copy, mut batch) = (MemoryState::default(), StateBatch::new());
        let put = &mut |key: &[u8], value: &[u8]| {
            batch.put(key.to_vec(), Bytes::copy_from_slice(value));
            true
        };
        store.scan(&first, &end, put).expect("scans");
        copy.write(batch).expect("writes");
        Self {
            shard: Shard::new(METADATA_GROUP, Arc::new(copy)),
            ..*from
        }
    }

    fn apply(&mut self, row: Row) -> (Result<Reply, Error>, Vec<Effect>) {
        self.propose(row, Bytes::new(), false)
    }

    fn propose(
        &mut self,
        row: Row,
        command_id: Bytes,
        may_repeat: bool,
    ) -> (Result<Reply, Error>, Vec<Effect>) {
        self.index += 1;
        let command = Command {
            op: Some(Op::PutAccess(PutAccess { row: Some(row) })),
            ..Command::default()
        };
        let (now_ns, version) = (self.index as i64, self.version);
        let entry = Entry {
            command_id,
            may_repeat,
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

    fn keys(&self) -> Vec<KeyRecord> {
        self.shard.access_keys().expect("reads")
    }
}

fn key(id: &str) -> KeyRecord {
    KeyRecord {
        id: id.into(),
        name: format!("name of {id}"),
        grants: vec!["n:worker".into()],
        ..KeyRecord::default()
    }
}

#[test]
fn of_two_changes_of_a_row_one_counts() {
    let mut host = Host::new(features::OPERATION_PUT_ACCESS);
    let (reply, effects) = host.apply(Row::Key(key("a")));
    reply.expect("it is new");
    let made = KeyRecord {
        revision: 1,
        ..key("a")
    };
    assert!(
        effects.contains(&Effect::KeyPut(Box::new(made.clone()))),
        "{effects:?}"
    );
    assert!(
        matches!(host.apply(Row::Key(key("a"))).0, Err(Error::Aborted(_))),
        "the id is taken"
    );

    let revoked = KeyRecord {
        revoked_ns: 7,
        ..made.clone()
    };
    host.apply(Row::Key(revoked.clone()))
        .0
        .expect("it is of the stored revision");
    let (reply, effects) = host.apply(Row::Key(KeyRecord {
        last_used_day: 3,
        ..made
    }));
    assert!(matches!(reply, Err(Error::Aborted(_))), "{reply:?}");
    assert_eq!(effects, [], "and nothing happened");
    assert_eq!(
        host.keys(),
        [KeyRecord {
            revision: 2,
            ..revoked
        }]
    );

    let enforced = AccessRecord {
        enforced: true,
        ..AccessRecord::default()
    };
    host.apply(Row::Access(enforced.clone()))
        .0
        .expect("nothing is stored yet");
    assert!(matches!(
        host.apply(Row::Access(AccessRecord::default())).0,
        Err(Error::Aborted(_))
    ));
    assert_eq!(
        host.shard.access_settings().expect("reads"),
        AccessRecord {
            revision: 1,
            ..enforced
        }
    );
}

#[test]
fn the_use_of_a_key_refuses_nobodys_change() {
    let mut host = Host::new(features::OPERATION_PUT_ACCESS);
    host.apply(Row::Key(key("a"))).0.expect("it is new");
    let made = host.keys().remove(0);
    host.apply(Row::Key(KeyRecord {
        last_used_day: 20_000,
        ..made.clone()
    }))
    .0
    .expect("it is of the stored revision");
    assert_eq!(
        host.keys(),
        [KeyRecord {
            last_used_day: 20_000,
            ..made.clone()
        }]
    );
    host.apply(Row::Key(KeyRecord {
        revoked_ns: 7,
        ..made.clone()
    }))
    .0
    .expect("it is, too");
    assert_eq!(
        host.keys(),
        [KeyRecord {
            last_used_day: 20_000,
            revoked_ns: 7,
            revision: 2,
            ..made.clone()
        }]
    );
    let late = host
        .apply(Row::Key(KeyRecord {
            last_used_day: 20_001,
            ..made
        }))
        .0;
    assert!(
        matches!(late, Err(Error::Aborted(_))),
        "nobody brings the key back: {late:?}"
    );
}

#[test]
fn a_change_that_is_proposed_again_is_answered_as_the_first_time() {
    let mut host = Host::new(features::OPERATION_PUT_ACCESS);
    let id = command_id(1, 7);
    host.propose(Row::Key(key("a")), id.clone(), false)
        .0
        .expect("it is new");
    host.propose(Row::Key(key("a")), id, true)
        .0
        .expect("it is the same change");
    assert_eq!(
        host.keys(),
        [KeyRecord {
            revision: 1,
            ..key("a")
        }]
    );
}

#[test]
fn a_snapshot_has_keys_and_settings() {
    let mut host = Host::new(features::OPERATION_PUT_ACCESS);
    for id in ["b", "a"] {
        host.apply(Row::Key(key(id))).0.expect("it is new");
    }
    host.apply(Row::Access(AccessRecord {
        refused_nodes: vec![vec![7; 32].into()],
        ..AccessRecord::default()
    }))
    .0
    .expect("is set");
    let mut copy = Host::of_snapshot(&host);
    assert_eq!(
        copy.keys()
            .iter()
            .map(|key| key.id.as_str())
            .collect::<Vec<_>>(),
        ["a", "b"]
    );
    assert_eq!(
        copy.shard.access_settings().expect("reads").refused_nodes,
        [Bytes::from(vec![7; 32])]
    );
    for host in [&mut host, &mut copy] {
        host.apply(Row::Key(KeyRecord {
            revision: 1,
            revoked_ns: 9,
            ..key("a")
        }))
        .0
        .expect("it is of the stored revision");
        assert!(matches!(
            host.apply(Row::Key(KeyRecord {
                name: "name of b".into(),
                ..key("c")
            }))
            .0,
            Err(Error::FailedPrecondition(_))
        ));
    }
    assert_eq!(
        host.shard.digest().expect("reads"),
        copy.shard.digest().expect("reads")
    );
    let empty = Host::new(features::OPERATION_PUT_ACCESS)
        .shard
        .digest()
        .expect("reads");
    assert_ne!(host.shard.digest().expect("reads"), empty);
}

#[test]
fn the_first_release_does_not_know_them() {
    let mut host = Host::new(features::FIRST);
    let (reply, effects) = host.apply(Row::Key(key("a")));
    assert!(matches!(reply, Err(Error::Unimplemented(_))), "{reply:?}");
    assert_eq!((effects, host.keys()), (vec![], vec![]));
    let mut command = Command {
        op: Some(Op::PutAccess(PutAccess::default())),
        ..Command::default()
    };
    let refused = mainstay_shard::fit(features::FIRST, &mut command).expect_err("it is not logged");
    assert!(
        refused.to_string().contains("mainstay cluster upgrade"),
        "{refused}"
    );
}
