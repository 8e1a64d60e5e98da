//! A log of the metadata group with what operators seldom do: settings of access control in which every field is set, and an archive
//! with a lease.

use std::path::Path;

use bytes::Bytes;
use mainstay_api::log::{Command, Entry, PutAccess, RaiseLevel, command::Op, put_access::Row};
use mainstay_api::record::{
    AccessRecord, ArchiveRecord, EndedGrant, EndedSessions, KeyRecord, KeySecret, LoginLink,
    NodeKey, SessionSecret,
};
use mainstay_base::features;
use prost::Message;

use crate::recorded;

const SECOND_NS: i64 = 1_000_000_000;

fn access() -> AccessRecord {
    let link = LoginLink {
        hash: Bytes::from_static(&[1; 32]),
        until_ns: 300 * SECOND_NS,
        kind: "key".into(),
        name: "ada".into(),
        grants: vec!["cluster:admin".into()],
        key_id: "k1".into(),
        session_until_ns: 900 * SECOND_NS,
        key_secret_hash: Bytes::from_static(&[4; 32]),
    };
    AccessRecord {
        enforced: true,
        session_secrets: vec![SessionSecret {
            secret: Bytes::from_static(&[2; 32]),
            since_ns: SECOND_NS,
        }],
        ended_sessions: vec![EndedSessions {
            name: "ada".into(),
            before_ns: 2 * SECOND_NS,
        }],
        refused_nodes: vec![Bytes::from_static(&[3; 32])],
        revision: 0,
        login_links: vec![link],
        node_keys: vec![NodeKey {
            node_id: 2,
            key: Bytes::from_static(&[5; 32]),
        }],
    }
}

fn key() -> KeyRecord {
    KeyRecord {
        id: "k1".into(),
        name: "ada".into(),
        secrets: vec![KeySecret {
            hash: Bytes::from_static(&[4; 32]),
            until_ns: 9 * SECOND_NS,
        }],
        grants: vec!["cluster:admin".into()],
        ended_grants: vec![EndedGrant {
            grant: "shop:admin".into(),
            ended_ns: SECOND_NS,
        }],
        created_ns: SECOND_NS,
        created_by: "local:root".into(),
        expires_ns: 900 * SECOND_NS,
        last_used_day: 20_000,
        calls_per_second: 50,
        ..KeyRecord::default()
    }
}

/// Writes it beside the other logs of its level.
pub fn write(logs: &Path) {
    let put = |row| Op::PutAccess(PutAccess { row: Some(row) });
    let revoked = KeyRecord {
        revision: 1,
        revoked_ns: 5 * SECOND_NS,
        revoked_by: "key:eve".into(),
        ..key()
    };
    let ops = [
        Op::RaiseLevel(RaiseLevel {
            level: features::NEWEST,
        }),
        put(Row::Key(key())),
        put(Row::Access(access())),
        put(Row::Key(revoked)),
        put(Row::Access(AccessRecord {
            revision: 1,
            ..AccessRecord::default()
        })),
        Op::PutArchive(ArchiveRecord {
            address: "s3://backups/prod".into(),
            lease_s: 60,
            ..ArchiveRecord::default()
        }),
    ];
    let entry = |(index, op): (u64, Op)| {
        let command = Some(Command {
            op: Some(op),
            ..Command::default()
        });
        let entry = Entry {
            now_ns: index as i64 * SECOND_NS,
            version: features::NEWEST,
            command,
            ..Entry::default()
        };
        (index, entry.encode_to_vec().into())
    };
    let entries: recorded::Entries = (1..).zip(ops).map(entry).collect();
    recorded::write(&logs.join("crafted-0.log"), &entries);
}
