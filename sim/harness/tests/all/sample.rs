//! A few clusters under faults. `series` plays other seeds, and many more.

use mainstay_sim::{Scenario, Shape, play};

fn passes(scenario: Scenario, seed: u64) {
    let outcome = play(&Shape::draw(scenario, seed), false);
    assert!(
        outcome.result.is_ok(),
        "{scenario:?} seed {seed}: {:?}",
        outcome.result
    );
}

#[test]
fn one_node_survives_faults() {
    passes(Scenario::Faults, 101);
}

#[test]
fn a_cluster_survives_faults() {
    passes(Scenario::Cluster, 101);
}

#[test]
fn a_swarm_of_features_survives_faults() {
    passes(Scenario::Swarm, 101);
}
