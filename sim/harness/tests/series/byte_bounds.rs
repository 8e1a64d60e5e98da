//! The oracle of byte bounds notices a server that ignores a limit: one that runs with production's, and is judged by a small one.

use mainstay_sim::{ByteLimits, Scenario, Shape, play};
use serde_json::json;

#[test]
fn byte_oracle_notices_ignored_limits() {
    let usual = ByteLimits::DOCUMENTED;
    let mut unnoticed = vec![
        ByteLimits {
            paced: Some(32 << 10),
            ..usual
        },
        ByteLimits { batch: 1, ..usual },
        ByteLimits {
            read: 1_024,
            ..usual
        },
        ByteLimits {
            log: 16 << 10,
            ..usual
        },
    ];

    // The bounds grow with the largest entry. A few large starts exceed the limit of paced work, and many small ones those of the log.
    let backfills = [(60_000, 12), (16_000, 120)];
    for (seed, (bytes, times)) in (1..=10).flat_map(|seed| backfills.map(|it| (seed, it))) {
        let kind = json!({"LargeInputs": {"bytes": bytes, "times": times}});
        let tenant = json!({"at": {"secs": 0, "nanos": 0}, "kind": kind});
        let (tenants, shards) = (vec![serde_json::from_value(tenant).expect("a tenant")], 16);
        let report = play(
            &Shape {
                tenants,
                shards,
                ..Shape::draw(Scenario::Crashes, seed)
            },
            false,
        )
        .result
        .expect("it passes");
        unnoticed.retain(|limits| report.bytes.excess(*limits).is_none());
        if unnoticed.is_empty() {
            return;
        }
    }
    panic!("no run exceeds {unnoticed:?}");
}
