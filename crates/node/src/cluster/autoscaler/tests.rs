use mainstay_api::admin::{GroupStatus, NodeLoad, NodeStatus, ShardLoad};
use mainstay_api::record::{MemberRecord, SplitsRecord};
use mainstay_shard::Placement;

use super::*;
use crate::config::Scaling;

const SHARDS: u32 = 8;
type Status = GetClusterStatusResponse;

/// Four idle nodes. Node `n` leads the shards `n` and `n + 4`, and has no replica of those that the next node leads.
fn idle() -> Status {
    let has = |node: u64, group: u32| (node + 1) % 4 != u64::from(group) % 4;
    let node = |node_id: u64| {
        let own = (1..=SHARDS).filter(|group| has(node_id, *group));
        let load = |group| ShardLoad {
            group,
            busy: 0.01,
            entries_per_second: 100,
            moving_bytes_share: 0.5,
            moving_commands_share: 0.5,
            ..Default::default()
        };
        let role = |group| GroupStatus {
            group,
            voter: true,
            leads: u64::from(group) % 4 == node_id % 4,
            ..Default::default()
        };
        let shards = own.clone().map(load).collect();
        NodeStatus {
            member: Some(MemberRecord {
                node_id,
                alive: true,
                ..Default::default()
            }),
            groups: own.map(role).collect(),
            load: Some(NodeLoad {
                cores: 4,
                disk_room_bytes: 1 << 40,
                allows_splits: true,
                shards,
                ..Default::default()
            }),
            ..Default::default()
        }
    };
    let replicas = |group| ShardReplicas {
        group,
        nodes: (1..=4).filter(|id| has(*id, group)).collect(),
        placed: true,
        ..Default::default()
    };
    Status {
        nodes: (1..=4).map(node).collect(),
        replicas: (1..=SHARDS).map(replicas).collect(),
        replicas_per_shard: 3,
        ..Default::default()
    }
}

fn load(status: &mut Status, at: usize) -> &mut NodeLoad {
    status.nodes[at].load.get_or_insert_default()
}

/// The first change while the status stays the same, and its minute.
fn first_change(status: &Status, scaling: Scaling) -> Option<(u64, Change)> {
    let seen = Observation {
        status,
        placement: &Placement::of(SHARDS, &SplitsRecord::default()),
        scaling,
    };
    let mut autoscaler = Autoscaler::default();
    (0..30).find_map(|minute| {
        Some((
            minute,
            autoscaler.decide(&seen, Duration::from_secs(60 * minute))?,
        ))
    })
}

#[test]
fn large_shard_is_split_unless_something_is_in_the_way() {
    let mut large = idle();
    assert_eq!(first_change(&large, Scaling::default()), None);
    load(&mut large, 0).shards[0].bytes = 5 << 30;
    let split = Change::Split {
        shard: 1,
        reason: "it had 5120 MiB, and the limit is 4096".into(),
    };
    assert_eq!(first_change(&large, Scaling::default()), Some((5, split)));
    assert_eq!(
        first_change(
            &large,
            Scaling {
                shards_max: SHARDS,
                ..Scaling::default()
            }
        ),
        None
    );
    let obstacles: [fn(&mut Status); 9] = [
        |it| it.nodes[2].load = None,
        |it| it.nodes[2].member.get_or_insert_default().version = "newer".into(),
        |it| it.nodes[2].groups[0].fenced = "damaged".into(),
        |it| it.replicas[5].placed = false,
        |it| load(it, 2).shards[0].awaits_verdict = true,
        |it| load(it, 2).is_shedding = true,
        |it| load(it, 2).allows_splits = false,
        |it| load(it, 0).disk_room_bytes = 6 << 30,
        |it| load(it, 0).shards[0].moving_bytes_share = 0.9,
    ];
    for (number, obstacle) in obstacles.into_iter().enumerate() {
        let mut status = large.clone();
        obstacle(&mut status);
        assert_eq!(first_change(&status, Scaling::default()), None, "{number}");
    }
}

#[test]
fn busy_shard_is_not_split_without_idle_cpus() {
    let mut status = idle();
    load(&mut status, 0).shards[0].busy = 0.7;
    assert!(matches!(
        first_change(&status, Scaling::default()),
        Some((5, Change::Split { shard: 1, .. }))
    ));
    (0..4).for_each(|at| load(&mut status, at).busy_cores = 3.5);
    assert_eq!(first_change(&status, Scaling::default()), None);
}

#[test]
fn load_moves_take_leaderships_first_and_end_though_they_do_not_help() {
    let (mut status, mut moves) = (idle(), Vec::new());
    load(&mut status, 0).busy_cores = 3.0;
    status.replicas[2].by_operator = true;
    while let Some((_, Change::Move(moved))) = first_change(&status, Scaling::default()) {
        let (group, is_of_replica) = (
            moved.group,
            moved.load_move.is_some_and(|it| it.is_of_replica),
        );
        assert_eq!(
            (moved.nodes.len(), moved.nodes.contains(&1)),
            (3, !is_of_replica)
        );
        moves.push((group, is_of_replica));
        assert!(moves.len() <= SHARDS as usize, "{moves:?}");
        status.replicas[group as usize - 1] = ShardReplicas {
            placed: true,
            ..moved
        };
    }
    assert_eq!(
        moves,
        [(1, false), (5, false), (4, true), (7, true), (8, true)]
    );
}

#[test]
fn initial_shards_follow_cores_and_nodes() {
    let shards = |(nodes, cores)| {
        Scaling {
            cores,
            ..Scaling::default()
        }
        .initial_shards(nodes, 3)
    };
    assert_eq!(
        [
            (1, 1),
            (1, 2),
            (1, 8),
            (1, 32),
            (3, 2),
            (3, 32),
            (5, 2),
            (5, 32)
        ]
        .map(shards),
        [1, 1, 4, 16, 3, 18, 10, 30]
    );
}
