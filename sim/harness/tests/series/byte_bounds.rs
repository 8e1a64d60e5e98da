//! The oracle of byte bounds notices a server that ignores a limit: one that runs with production's, and is judged by a small one.

use mainstay_sim::{ByteLimits, Scenario, Shape, play};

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
    for seed in 1..=10 {
        let tenant = r#"{"at": {"secs": 0, "nanos": 0}, "kind": {"LargeInputs": {"bytes": 60000, "times": 32}}}"#;
        // The bound grows with the largest entry, so the starts must not all arrive in a few.
        let (tenants, shards) = (vec![serde_json::from_str(tenant).expect("a tenant")], 16);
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
