//! Some replicas of a bare group get wrong rows while others are away, and the leader compares them amid writes.
//!
//! The comparison must name exactly the replicas that the simulator has made wrong, and only those may be rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_consensus::Comparison;
use mainstay_sim_node::bare_replica::BareGroup;
use mainstay_sim_runtime::{draw, trace};

use crate::violation::Invariant;
use crate::world::bare_group::{
    BareCluster, Damage, draw_config, one_in, pick, shuffled_nodes, sleep_millis,
};

/// Long enough to ask every replica twice, though two of them are black holes.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(8);

pub async fn play(voters: u64) {
    let learners = u64::from(one_in(4));
    let members = shuffled_nodes(voters + learners);
    let (voters, learners) = members.split_at(voters as usize);
    let cluster = &BareCluster::new(
        members.len() as u64,
        voters,
        &draw_config(),
        Invariant::DivergenceIsFound,
    );

    let scenario = async {
        cluster.start(voters).await;
        for learner in learners {
            cluster.add_learner(*learner, voters).await;
        }

        for _ in 0..draw(2..7) {
            cluster.make_leader(pick(voters), voters).await;
            cluster.commit_everywhere(&members).await;
            members
                .iter()
                .for_each(|node| _ = cluster.doubt(*node).take_blame());

            if one_in(5) {
                compare_damaged_replica(cluster, voters).await;
            } else {
                compare_wrong_rows(cluster, voters).await;
            }
        }

        cluster
            .check_nothing_is_lost(&members, &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}

/// Has the leader compare its replicas.
async fn compare(cluster: &BareCluster, voters: &[u64]) -> Comparison {
    let attempt = async |leader| {
        let comparing = |group: BareGroup| async move { group.compare(COMPARISON_TIMEOUT).await };
        cluster.call(leader, comparing).await?.ok()
    };
    let comparison = cluster
        .insist("replicas are compared", voters, attempt)
        .await;

    trace::event(format!("{comparison:?}"));
    comparison
}

async fn compare_wrong_rows(cluster: &BareCluster, voters: &[u64]) {
    let leader = cluster.leader_among(voters);
    let mut absent = voters.to_vec();
    absent.retain(|node| Some(*node) != leader && one_in(4));
    absent.truncate(voters.len() / 2);
    let mut cut = cluster.isolate(&absent);

    let mut present = cluster.nodes();
    present.retain(|node| !absent.contains(node));
    let mistakes = draw_mistakes(&present, cluster.nodes().len());
    trace::event(format!("the nodes' mistakes: {mistakes:?}"));
    for (node, mistake) in &mistakes {
        cluster.rows(*node).plant_wrong_row(*mistake);
    }

    // Replicas apply the commands around the checkpoint in different batches, which must not show in their digests.
    let commands = (0..pick(&[0, 1, 8])).map(|_| cluster.commit(&present));
    let comparing = async {
        sleep_millis(0..3).await;
        compare(cluster, &present).await
    };
    let (found, _) = join(comparing, join_all(commands)).await;

    let expected = Comparison {
        index: found.index,
        ..expected_comparison(&present, &absent, &mistakes)
    };
    cluster.ensure(found == expected, || {
        format!("expected {expected:?}, got {found:?}")
    });

    // Without a majority no replica is known to be right, so an operator has to step in.
    let has_majority = !expected.agree.is_empty();
    if !has_majority {
        for node in mistakes.keys() {
            cluster.rows(*node).remove_wrong_row();
        }
    }
    cluster.await_rebuilds(&present).await;

    cut.heal();
    check_no_other_is_blamed(cluster, |node| has_majority && mistakes.contains_key(&node));
}

/// Draws which nodes are wrong, and how. A majority never has the same mistake, since that would outvote the sound rows.
fn draw_mistakes(nodes: &[u64], members: usize) -> BTreeMap<u64, u8> {
    let mut mistakes = BTreeMap::new();

    for node in nodes.iter().filter(|_| one_in(3)) {
        let mistake = pick(&[1, 1, 2]);
        let alike = mistakes.values().filter(|other| **other == mistake).count();
        if 2 * (alike + 1) <= members {
            mistakes.insert(*node, mistake);
        }
    }

    mistakes
}

fn expected_comparison(
    present: &[u64],
    absent: &[u64],
    mistakes: &BTreeMap<u64, u8>,
) -> Comparison {
    let members = present.len() + absent.len();
    let (wrong, sound): (BTreeSet<u64>, BTreeSet<u64>) =
        present.iter().partition(|node| mistakes.contains_key(node));
    let variants = BTreeSet::from_iter(present.iter().map(|node| mistakes.get(node)));

    let mut expected = Comparison {
        silent: absent.iter().copied().collect(),
        ..Comparison::default()
    };
    if 2 * sound.len() > members {
        expected.agree = sound;
        expected.differ = wrong;
    } else if variants.len() > 1 {
        expected.differ.extend(present);
    } else {
        expected.silent.extend(present);
    }

    expected
}

/// The hash reads all rows, so it finds damage that no command has met.
async fn compare_damaged_replica(cluster: &BareCluster, voters: &[u64]) {
    let victim = pick(&cluster.nodes());
    cluster.doubt(victim).set_damage(Damage::ColdRow);

    let found = compare(cluster, voters).await;
    cluster.ensure(found.differ.is_empty(), || {
        format!("no rows differ, and the comparison found {found:?}")
    });

    cluster.await_rebuilds(&cluster.nodes()).await;
    check_no_other_is_blamed(cluster, |node| node == victim);
}

fn check_no_other_is_blamed(cluster: &BareCluster, may_be_blamed: impl Fn(u64) -> bool) {
    for node in cluster.nodes() {
        let is_quarantined = cluster
            .group(node)
            .is_some_and(|group| group.quarantined().is_some());
        let was_blamed = cluster.doubt(node).take_blame() || is_quarantined;

        cluster.ensure(!was_blamed || may_be_blamed(node), || {
            format!("node {node} was quarantined, though no majority has other rows")
        });
    }
}
