//! The oracle of byte bounds notices a server that ignores a limit: one that runs with production's, and is judged by a small one.

use std::time::Duration;

use mainstay_base::Prng;
use mainstay_sim::{ByteLimits, Scenario, Shape, Tenant, play};

#[test]
fn byte_oracle_notices_ignored_limits() {
    let usual = ByteLimits::DOCUMENTED;
    let mut unnoticed = vec![
        ByteLimits { paced: Some(32 << 10), ..usual },
        ByteLimits { batch: 1, ..usual },
        ByteLimits { read: 1_024, ..usual },
        ByteLimits { log: 16 << 10, ..usual },
    ];
    for seed in 1..=40 {
        let tenants = vec![Tenant::draw_large_inputs(&mut Prng::new(seed.into()), Duration::from_secs(1))];
        let report = play(&Shape { tenants, ..Shape::draw(Scenario::Crashes, seed) }, false).result.expect("it passes");
        unnoticed.retain(|limits| report.bytes.excess(*limits).is_none());
        if unnoticed.is_empty() {
            return;
        }
    }
    panic!("no run exceeds {unnoticed:?}");
}
