//! The seeds that every change must pass, and the property that makes a failing one worth anything.

use std::ops::RangeInclusive;

use mainstay_sim::{Mutant, Scenario, Shape, play};

use crate::sample::{self, is_long};

fn passes(scenario: Scenario, seed: u64) -> u128 {
    let outcome = play(&Shape::draw(scenario, seed), false);
    assert!(
        outcome.result.is_ok(),
        "{scenario:?} seed {seed}: {:?}",
        outcome.result
    );
    outcome.trace.hash
}

fn all_pass(scenario: Scenario, seeds: RangeInclusive<u64>) {
    sample::of(seeds).for_each(|seed| _ = passes(scenario, seed));
}

/// For the scenarios with short runs. Their seeds take turns, since some choose a variant by the seed's remainder.
fn some_pass(scenario: Scenario) {
    let last = if is_long() { 50 } else { 6 };
    sample::rotating(1..=last, 3).for_each(|seed| _ = passes(scenario, seed));
}

/// Whether so many of these runs show something. The gate stops as soon as they have, and the long run plays the others too.
fn has_at_least(wanted: usize, showing: impl Iterator<Item = u64>) -> bool {
    let enough = if is_long() { usize::MAX } else { wanted };
    showing.take(enough).count() >= wanted
}

#[test]
fn the_same_seed_gives_the_same_trace_in_one_process() {
    let play_seeds = || sample::of(1..=5).map(|seed| passes(Scenario::Faults, seed));
    let hashes: Vec<u128> = play_seeds().collect();
    let again: Vec<u128> = play_seeds().collect();
    assert_eq!(hashes, again);
    let different: std::collections::BTreeSet<_> = hashes.iter().collect();
    assert_eq!(different.len(), hashes.len());
}

#[test]
fn another_process_gives_the_same_trace() {
    let hash = passes(Scenario::Faults, 3);
    let replay = std::process::Command::new(env!("CARGO_BIN_EXE_mainstay-sim"))
        .args(["replay", "3", "--scenario", "faults", "--quiet"])
        .output()
        .expect("the simulator runs");
    let said = String::from_utf8_lossy(&replay.stdout);
    assert!(said.contains(&format!("trace {hash:032x}")), "{said}");
}

#[test]
fn the_smallest_scenario_passes() {
    all_pass(Scenario::Smallest, 1..=5);
}

#[test]
fn work_with_crashes_passes() {
    all_pass(Scenario::Crashes, 1..=15);
}

/// The test of traces plays the first five.
#[test]
fn work_with_every_fault_passes() {
    all_pass(Scenario::Faults, 6..=30);
}

/// A hundred seeds have all recorded scenarios.
#[test]
fn conformance_passes_and_repeats() {
    assert_eq!(
        passes(Scenario::Conformance, 1),
        passes(Scenario::Conformance, 1)
    );

    let last = if is_long() { 100 } else { 14 };
    for seed in sample::rotating(sample::of(2..=last), 4) {
        passes(Scenario::Conformance, seed);
    }
}

#[test]
fn work_without_faults_passes() {
    all_pass(Scenario::Calm, 1..=5);
}

#[test]
fn three_nodes_and_more_pass() {
    all_pass(Scenario::CalmCluster, 1..=2);
    all_pass(Scenario::Cluster, 1..=6);
    all_pass(Scenario::LongCluster, 1..=2);
}

#[test]
fn nodes_may_be_restarted_one_after_the_other() {
    all_pass(Scenario::RollingRestart, 1..=4);
}

#[test]
fn keys_hold_and_teams_stay_apart() {
    all_pass(Scenario::Access, 1..=4);
}

#[test]
fn a_backup_is_one_moment_of_the_cluster() {
    all_pass(Scenario::Backup, 1..=4);
}

#[test]
fn every_archived_moment_is_one_of_the_cluster() {
    all_pass(Scenario::Archive, 1..=4);
}

#[test]
fn what_is_left_of_a_lost_majority_completes() {
    all_pass(Scenario::LostMajority, 1..=4);
}

#[test]
fn workflows_stay_on_the_versions_where_they_belong() {
    all_pass(Scenario::Versions, 1..=6);
}

#[test]
fn a_bug_in_the_engine_costs_one_workflow_until_it_is_fixed() {
    let resumed = (1..=12).filter(|seed| {
        let outcome = play(&Shape::draw(Scenario::EngineBug, *seed), false);
        assert!(outcome.result.is_ok(), "seed {seed}: {:?}", outcome.result);
        outcome
            .trace
            .events
            .iter()
            .any(|event| event.what.contains("was set aside"))
    });
    assert!(has_at_least(2, resumed));
}

#[test]
fn a_cluster_is_upgraded_from_each_earlier_level() {
    all_pass(Scenario::Upgrade, 1..=4);
}

#[test]
fn one_wrong_clock_fires_nothing_early() {
    all_pass(Scenario::WrongClock, 1..=6);
}

#[test]
fn our_own_mechanisms_keep_their_invariants() {
    for scenario in [
        Scenario::CommitFloor,
        Scenario::Divergence,
        Scenario::Quarantine,
        Scenario::Discards,
        Scenario::LowWaterMarks,
        Scenario::Splits,
        Scenario::Reconcile,
        Scenario::LostRelatives,
        Scenario::ExpiredRelatives,
        Scenario::Fence,
        Scenario::ClockCheck,
    ] {
        some_pass(scenario);
    }
}

/// The refused leader of this seed keeps sending large messages, which must not put off the majority's election.
#[test]
fn the_majority_of_a_fork_goes_on_beside_large_messages() {
    passes(Scenario::Divergence, 271);
}

/// The whole majority of this seed restarts before it has stored its last commit, and the other side's leader probes that entry.
#[test]
fn the_majority_of_a_fork_keeps_the_end_of_its_log() {
    passes(Scenario::Divergence, 119);
}

/// A new leader of this seed gets a late append of the other side's deposed leader before its own first commit.
#[test]
fn the_majority_of_a_fork_takes_no_commit_from_a_deposed_leader() {
    passes(Scenario::Divergence, 144);
}

/// The rows of this seed are compared while the only replica that has applied an acknowledged entry is away.
#[test]
fn a_comparison_does_not_outvote_the_only_sound_replica() {
    passes(Scenario::Discards, 120);
}

#[test]
fn due_times_guards_caches_decisions_and_limits_hold() {
    for scenario in [
        Scenario::DueTimes,
        Scenario::Guards,
        Scenario::StaleCaches,
        Scenario::DueDecisions,
        Scenario::ByteLimits,
        Scenario::OneTenant,
    ] {
        some_pass(scenario);
    }
}

/// These seeds choose the tenant of close rules, which the gate's few seeds of `swarm` often lack.
#[test]
fn closes_are_told_and_retention_rules_hold() {
    for seed in sample::of([42, 142, 242, 342]) {
        passes(Scenario::OneTenant, seed);
    }
}

/// These seeds choose the tenant with expiring work, on one node and on three.
#[test]
fn children_and_actions_run_once_under_a_short_retention() {
    for seed in sample::of([43, 143]) {
        passes(Scenario::OneTenant, seed);
    }
}

#[test]
fn leaders_are_found_on_slow_disks() {
    all_pass(Scenario::SlowDisks, 1..=4);
}

/// Seeds that once failed, and what was wrong then. What a seed draws changes when the scenarios change, so each of them is now one more run
/// of its scenario. Where a bug can be shown directly, it also has a test beside the code that was mended.
const ONCE_FAILED: &[(Scenario, u64, &str)] = &[
    (
        Scenario::Cluster,
        29,
        "a split copied for ever after a late repeat of its beginning",
    ),
    (
        Scenario::Cluster,
        36,
        "a speculative task was dated before an earlier event of its history",
    ),
    (
        Scenario::Cluster,
        527,
        "a new cluster never came to be after its first founder was lost",
    ),
    (
        Scenario::Cluster,
        1003,
        "a schedule acted early by the clock of another node, which is allowed within limits",
    ),
    (
        Scenario::Cluster,
        1006,
        "a query of a closed run was answered without the run's last events",
    ),
    (
        Scenario::Cluster,
        1026,
        "a node that started again forgot tasks that were offered to it",
    ),
    (Scenario::Cluster, 2431, "a command was applied twice"),
    (
        Scenario::Cluster,
        2432,
        "a quiesced group had no leader for ever after a lost hand-over",
    ),
    (
        Scenario::Cluster,
        3006,
        "a node that had just started did not know a namespace that all others knew",
    ),
    (
        Scenario::Cluster,
        3007,
        "a process found the address in use that an earlier one had left open",
    ),
    (
        Scenario::Cluster,
        12_269,
        "a command was applied twice after its leader had lost the group",
    ),
    (
        Scenario::Cluster,
        12_757,
        "a replica left its group before the one that replaced it had come",
    ),
    (
        Scenario::Cluster,
        31_104,
        "a shard's time stood still after its leader's clock had been an hour behind",
    ),
    (
        Scenario::Cluster,
        44_376,
        "an update that was already completed was sent to a worker again",
    ),
    (
        Scenario::Cluster,
        60_003,
        "a group had no leader for ever because only a quarantined replica had the whole log",
    ),
    (
        Scenario::Cluster,
        80_422,
        "the caller of an update that a reset brought back heard that a worker had passed it over",
    ),
    (
        Scenario::CalmCluster,
        2025,
        "a batch job gave up a target that could not be reached just then",
    ),
    (
        Scenario::LostMajority,
        34,
        "a lost child was missed that its closed parent had abandoned",
    ),
    (
        Scenario::LostMajority,
        72,
        "a child waited for ever to be told that it may begin",
    ),
    (
        Scenario::Faults,
        138,
        "a speculative task became void while its worker held it",
    ),
    (
        Scenario::Faults,
        2000,
        "a process found the address in use that an earlier one had left open",
    ),
    (Scenario::Faults, 2054, "the same, at another moment"),
    (
        Scenario::Damage,
        2027,
        "the same, on a node whose disk was damaged",
    ),
    (Scenario::Damage, 2049, "the same"),
    (Scenario::Damage, 2051, "the same"),
    (
        Scenario::EngineBug,
        29,
        "a replica that differed in its very first batch stopped its node",
    ),
    (
        Scenario::EngineBug,
        32,
        "a terminate that was forced ended two runs",
    ),
    (
        Scenario::EngineBug,
        121,
        "a release with a new bug discarded, on replay, what the one before had acknowledged",
    ),
    (
        Scenario::EngineBug,
        290,
        "a replica that had refused an entry for its own hold was believed to have applied it",
    ),
    (
        Scenario::EngineBug,
        529,
        "a follower that had discarded what its leader applied answered a list",
    ),
    (
        Scenario::LostMajority,
        1461,
        "leaders on other nodes filled a full disk until its node stopped",
    ),
    (
        Scenario::Swarm,
        700_223,
        "a snapshot was installed behind the end of a log that had overtaken it",
    ),
];

#[test]
#[ignore = "takes a minute: cargo xtask test --long"]
fn what_was_mended_stays_mended() {
    for (scenario, seed, was) in ONCE_FAILED {
        println!("{scenario:?} {seed}: {was}");
        passes(*scenario, *seed);
    }
}

#[test]
fn damage_is_not_served_and_a_node_that_meets_it_stops() {
    let stopped = (1..=15).filter(|seed| {
        let outcome = play(&Shape::draw(Scenario::Damage, *seed), false);
        assert!(outcome.result.is_ok(), "seed {seed}: {:?}", outcome.result);
        outcome
            .fatals
            .iter()
            .any(|fatal| fatal.reason.contains("the stored state is damaged"))
    });
    assert!(has_at_least(1, stopped));
}

#[test]
fn a_disk_that_does_not_sync_is_found_out() {
    let mut found = (1..=10).filter(|seed| {
        let shape = Shape {
            mutant: Some(Mutant::SkipLogSync),
            ..Shape::draw(Scenario::Crashes, *seed)
        };
        play(&shape, false).result.is_err()
    });
    assert!(
        found.nth(2).is_some(),
        "fewer than three of ten seeds find it"
    );
}
