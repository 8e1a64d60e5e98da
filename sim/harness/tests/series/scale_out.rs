//! More nodes do not make a workflow cost more, and no node does much more than its share.

use mainstay_sim::scale_out::{Setup, Work, measure};

/// With three nodes two of three calls are forwarded, and with many nearly all.
const GROWTH_MAX: f64 = 1.5;
const SKEW_MAX: f64 = 1.5;

type Amount = fn(&Work) -> u64;
const AMOUNTS: [(&str, Amount); 3] = [
    ("messages", |work| work.messages),
    ("bytes", |work| work.bytes),
    ("entries", |work| work.entries),
];

fn compare_with_three(nodes: u8, workflows_per_node: u64) {
    let [(small, three), (large, many)] = [3, nodes].map(|nodes| {
        let setup = Setup {
            nodes,
            shards: 2 * u32::from(nodes),
            workflows_per_node,
            seed: 1,
        };
        (setup, measure(setup).expect("the run ends"))
    });
    for ((load, few), (_, counts)) in three.loads.iter().zip(&many.loads) {
        for (name, amount) in AMOUNTS {
            let before = amount(&few.cluster) as f64 / small.workflows() as f64;
            let after = amount(&counts.cluster) as f64 / large.workflows() as f64;
            assert!(
                after <= GROWTH_MAX * before && before > 0.0,
                "{load:?}: {before} {name}, then {after}"
            );
            assert!(
                counts.skew(amount) <= SKEW_MAX,
                "{load:?}: {name} of {:?}",
                counts.nodes
            );
        }
    }
    assert_eq!(
        many.idle.cluster.entries, 0,
        "an idle cluster writes nothing"
    );
}

#[test]
fn nine_nodes() {
    compare_with_three(9, 10);
}

#[test]
#[ignore = "takes minutes: cargo xtask test --long"]
fn twenty_seven_nodes() {
    compare_with_three(27, 30);
}
