//! Revocation of node certificates, by public key. A removed node must not rejoin with an empty directory and its old
//! certificate.
//!
//! A key is seen only while its node is connected. A node may be down long before it is removed, and all others may
//! have restarted since. So the metadata group's leader records the keys that it sees.

use bytes::Bytes;
use mainstay_api::record::{AccessRecord, ClusterRecord, MemberRecord, NodeKey};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::metadata::access;
use crate::node::Node;

/// How many keys of each member are recorded. A certificate is valid for a year, and renewed as often.
const KEYS_MAX: usize = 8;

/// The keys with which members have authenticated to this node since it started.
fn seen_keys<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord) -> Vec<NodeKey> {
    let Some(peers) = node.peers() else {
        return Vec::new();
    };

    let mut keys = Vec::new();
    for member in cluster.members.iter().filter(|member| !member.removed) {
        for key in peers.keys_of(member.node_id) {
            keys.push(NodeKey {
                node_id: member.node_id,
                key: Bytes::copy_from_slice(&key),
            });
        }
    }
    keys
}

/// Records the keys that this node has seen in the cluster's access settings. The metadata group's leader calls it
/// periodically.
pub(crate) async fn record<R: Runtime>(node: &Node<R>, cluster: &ClusterRecord) {
    let seen = seen_keys(node, cluster);
    if seen.is_empty() || node.level().now() < features::OPERATION_PUT_ACCESS {
        return;
    }

    // If it fails, the next round tries again.
    let _recorded =
        access::change_settings(node, |settings| record_in(settings, cluster, &seen)).await;
}

/// Adds the `seen` keys to the settings, and drops the keys of nodes that are no longer members. A member that has
/// [`KEYS_MAX`] keys loses its oldest one for each new one.
fn record_in(settings: &mut AccessRecord, cluster: &ClusterRecord, seen: &[NodeKey]) {
    let keys = &mut settings.node_keys;
    keys.retain(|recorded| {
        cluster
            .members
            .iter()
            .any(|member| member.node_id == recorded.node_id && !member.removed)
    });

    for new in seen {
        if keys.contains(new) {
            continue;
        }

        let is_of_same_node = |recorded: &NodeKey| recorded.node_id == new.node_id;
        let count = keys.iter().filter(|key| is_of_same_node(key)).count();
        if count >= KEYS_MAX
            && let Some(oldest) = keys.iter().position(is_of_same_node)
        {
            keys.remove(oldest);
        }
        keys.push(new.clone());
    }
}

/// Revokes the keys of a member that is being removed. A failure is logged. The caller must retry it before it marks
/// the member as removed, because [`record`] then drops the member's keys.
///
/// At a feature level without access settings nothing can be revoked. That is logged too, but is no failure.
pub(crate) async fn revoke<R: Runtime>(
    node: &Node<R>,
    cluster: &ClusterRecord,
    member: &MemberRecord,
) -> Result<(), Error> {
    let seen = seen_keys(node, cluster);
    let can_revoke = node.level().now() >= features::OPERATION_PUT_ACCESS;
    let revoked =
        access::change_settings(node, |settings| revoke_in(settings, cluster, &seen, member)).await;

    if let Err(error) = &revoked {
        let name = &member.name;
        tracing::warn!(component = "members", name, %error, "the certificate of a removed node could not be revoked");
    }
    if can_revoke { revoked } else { Ok(()) }
}

/// Records the `seen` keys, then adds all keys of `member` to the refused ones. A key that another node uses too is
/// spared, since revoking it would lock that node out.
fn revoke_in(
    settings: &mut AccessRecord,
    cluster: &ClusterRecord,
    seen: &[NodeKey],
    member: &MemberRecord,
) {
    record_in(settings, cluster, seen);

    let is_shared = |key: &Bytes| {
        let mut holders = settings
            .node_keys
            .iter()
            .filter(|recorded| recorded.key == *key)
            .filter_map(|recorded| {
                cluster
                    .members
                    .iter()
                    .find(|other| other.node_id == recorded.node_id)
            });
        // A holder of the same name is the same machine, which lost its disk.
        holders.any(|holder| holder.name != member.name)
    };
    let (shared, exclusive): (Vec<Bytes>, Vec<Bytes>) = settings
        .node_keys
        .iter()
        .filter(|recorded| recorded.node_id == member.node_id)
        .map(|recorded| recorded.key.clone())
        .partition(is_shared);

    if !shared.is_empty() {
        let name = &member.name;
        tracing::warn!(
            component = "members",
            "the certificate of the removed node {name} is shared with other nodes, so it is not revoked; give each node its own"
        );
    }

    let newly_refused: Vec<Bytes> = exclusive
        .into_iter()
        .filter(|key| !settings.refused_nodes.contains(key))
        .collect();
    settings.refused_nodes.extend(newly_refused);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node_id: u64, name: &str) -> MemberRecord {
        MemberRecord {
            node_id,
            name: name.into(),
            ..MemberRecord::default()
        }
    }

    fn key(node_id: u64, key: u8) -> NodeKey {
        NodeKey {
            node_id,
            key: vec![key; 32].into(),
        }
    }

    fn cluster(members: &[MemberRecord]) -> ClusterRecord {
        ClusterRecord {
            epoch: 1,
            members: members.to_vec(),
        }
    }

    #[test]
    fn the_last_keys_of_each_member_are_remembered() {
        let (mut settings, all) = (
            AccessRecord::default(),
            cluster(&[member(1, "a"), member(2, "b")]),
        );
        record_in(&mut settings, &all, &[key(2, 99)]);
        (0..10).for_each(|number| record_in(&mut settings, &all, &[key(1, number), key(2, 99)]));
        let mut expected = vec![key(2, 99)];
        expected.extend((2..10).map(|number| key(1, number)));
        assert_eq!(settings.node_keys, expected);
        let gone = MemberRecord {
            removed: true,
            ..member(1, "a")
        };
        record_in(&mut settings, &cluster(&[gone, member(2, "b")]), &[]);
        assert_eq!(settings.node_keys, [key(2, 99)]);
    }

    #[test]
    fn the_recorded_keys_of_a_removed_node_are_revoked() {
        let all = cluster(&[
            member(1, "a"),
            member(2, "b"),
            member(3, "b"),
            member(4, "c"),
        ]);
        let node_keys = vec![key(1, 1), key(2, 2), key(3, 2), key(4, 4)];
        let mut settings = AccessRecord {
            node_keys,
            ..AccessRecord::default()
        };
        revoke_in(&mut settings, &all, &[key(2, 5)], &all.members[1]);
        assert_eq!(settings.refused_nodes, [vec![2; 32], vec![5; 32]]);
    }

    #[test]
    fn a_certificate_that_all_nodes_share_is_not_revoked() {
        let all = cluster(&[member(1, "a"), member(2, "b")]);
        let mut settings = AccessRecord::default();
        revoke_in(
            &mut settings,
            &all,
            &[key(1, 7), key(2, 7)],
            &all.members[1],
        );
        assert!(settings.refused_nodes.is_empty());
    }
}
