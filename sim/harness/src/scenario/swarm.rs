//! Scenario `swarm`: swarm testing. Features, faults, limits and the mix of operations are each drawn independently, so
//! that any two of them meet in some run, and any one is absent in others.
//!
//! A new feature joins here with a line in [`draw_shape`]. Two things are kept apart only with a reason.

use std::time::Duration;

use mainstay_base::{Prng, features, mark};
use mainstay_sim_runtime::Crash;

use super::{access, archive, engine_bug, focus, lost_majority, members, upgrade, wrong_clock};
use crate::fault::outbox_mistakes::{Fate, OutboxMistakes};
use crate::fault::{Blow, Fault, Kind, Moment, delays};
use crate::shape::{Autoscaling, PRODUCTION_VALUE, Shape, WrongRow};
use crate::workload::operation::{Action, Mix, Operation};
use crate::workload::tenants::Tenant;

fn one_in(prng: &mut Prng, runs: u64) -> bool {
    prng.below(runs) == 0
}

fn pick<T: Copy>(prng: &mut Prng, values: &[T]) -> T {
    values[prng.below(values.len() as u64) as usize]
}

fn has_engine_bug(shape: &Shape) -> bool {
    shape
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, Kind::EngineBug(_)))
}

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let (nodes, span) = (
        pick(prng, &[1, 3, 3, 3, 3, 5]),
        Duration::from_secs(pick(prng, &[8, 15, 15, 30])),
    );
    let mut shape = Shape::of(prng, seed, span).on(prng, nodes);
    let (mix, count, workflows) = (Mix::draw(prng), 10 + prng.below(80), 1 + prng.below(8));
    shape.operations = Operation::draw(prng, mix, count, shape.clients as u64, workflows, span);
    shape.tenants = Tenant::draw(prng, span);
    shape.knobs = (prng.next_u64(), pick(prng, &[0, 20, 50, 50, 90]));
    // A window of a few packets needs a short round trip, or no large message arrives in time.
    let is_near = shape.latency < Duration::from_millis(5);
    let smallest = if is_near { 16 << 10 } else { 256 << 10 };
    if !is_near && shape.knobs.1 > 0 {
        // So do calls of a kilobyte, the first alternative of these, or a replica needs longer to catch up than any bound allows.
        let own = &mut Prng::new(u128::from(seed) << 64 | 19);
        for knob in [
            "snapshot: bytes of a part",
            "replication: bytes of an append",
        ] {
            shape
                .chosen_knobs
                .insert(knob.into(), pick(own, &[1, PRODUCTION_VALUE]));
        }
    }
    (shape.buffer_bytes, shape.short_io) =
        (pick(prng, &[smallest, 1 << 20]), pick(prng, &[0, 0, 5, 30]));

    let count = prng.below(7);
    shape.faults = Fault::draw_any(prng, count, nodes, span);
    let has_lasting = one_in(prng, 2);
    if has_lasting {
        // Mostly behind the others: beside them the cluster often owes nothing.
        let (lasting, after) = (
            Fault::lasting(prng, nodes, span),
            shape.healed_at().min(span),
        );
        shape.faults.push(Fault {
            at: if one_in(prng, 3) {
                lasting.at
            } else {
                lasting.at.max(after)
            },
            ..lasting
        });
    }
    shape.probes = has_lasting || one_in(prng, 3);
    if one_in(prng, 2) {
        shape.purge(prng);
    }
    shape.habits.versioned = one_in(prng, 6);
    shape.backups = one_in(prng, 6).then_some(span);
    // With production's sizes an archive of a run has one object for each restore point, and no queue fills.
    shape.archives = one_in(prng, if shape.knobs.1 >= 50 { 4 } else { 8 });
    if nodes > 1 {
        add_cluster_features(&mut shape, prng, span);
    } else if one_in(prng, 25) {
        wrong_clock::add_jump_ahead(&mut shape, prng, span);
    }
    // The engine's failures are isolated from level 3 on.
    if shape.level == features::NEWEST && one_in(prng, 10) {
        engine_bug::add(&mut shape, prng, span);
        // It would strike the same workflow id in their namespaces, where nobody expects a command to be discarded.
        shape.tenants.clear();
        // It may leave a shard one sound replica, and no cluster survives the loss of that one too. A disk that is lost at once
        // can wait until the replicas agree, and one that fails slowly cannot.
        shape
            .faults
            .retain(|fault| !matches!(fault.kind, Kind::FailingDisk(_)));
        let own = &mut Prng::new(u128::from(seed) << 64 | 22);
        engine_bug::add_lost_disk_in_split(&mut shape, own, span);
    }
    if one_in(prng, 6) {
        access::add(&mut shape, prng, span);
    }
    if shape.level == features::FIRST {
        // The first level has none of these.
        (
            shape.access,
            shape.habits.versioned,
            shape.backups,
            shape.archives,
        ) = (false, false, None, false);
        shape.tenants.clear();
    }
    if shape.level < features::JITTER_SURVIVES_CHANGES {
        shape.tenants.retain(|tenant| !tenant.needs_level_3());
    }
    if shape.level < features::SHARD_TIME_IN_READ_INDEX
        && shape.clocks.len() > shape.replicas as usize
    {
        // A node without a replica goes by its own clock there, which may be behind the close.
        shape
            .tenants
            .iter_mut()
            .for_each(Tenant::order_only_open_runs);
    }
    if shape.level > features::FIRST && !has_engine_bug(&shape) {
        add_nexus(&mut shape, &mut Prng::new(u128::from(seed) << 64), span);
        let own = &mut Prng::new(u128::from(seed) << 64 | 1);
        shape
            .tenants
            .extend(one_in(own, 3).then(|| Tenant::draw_activities(own, span, shape.level)));
    }
    add_workflow_testing(&mut shape, &mut Prng::new(u128::from(seed) << 64 | 2), span);
    add_large_payloads(&mut shape, &mut Prng::new(u128::from(seed) << 64 | 9), span);
    add_migration(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 16),
        span,
    );
    add_generated_calls(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 10),
        span,
    );
    add_teams(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 41),
        span,
    );
    // Models know the newest behaviour, and count attempts.
    if shape.level == features::NEWEST && !shape.has_chaos {
        shape.tenants.extend(Tenant::draw_models(
            &mut Prng::new(u128::from(seed) << 64 | 12),
            span,
        ));
    }
    add_aimed_faults(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 11),
        span,
    );

    if shape.archives {
        archive::add_faults(&mut shape, prng, span);
    }
    let changes_members = |fault: &Fault| {
        matches!(
            fault.kind,
            Kind::LostDisk
                | Kind::FailingDisk(_)
                | Kind::OldCopy
                | Kind::OldCopyBesideLaggard
                | Kind::OldCopyDuringRestarts
                | Kind::ClockJump(_)
        )
    };
    let is_plain = shape.clocks.len() == 3 && !shape.faults.iter().any(changes_members);
    // Whoever recovers has no keys, no versions of workers and no other cluster to compare with.
    let has_operators =
        shape.access || shape.upgrades || shape.habits.versioned || shape.backups.is_some();
    if is_plain && !has_operators && one_in(prng, 6) {
        lost_majority::add(&mut shape, prng);
    }
    add_damaged_block(&mut shape, &mut Prng::new(u128::from(seed) << 64 | 3), span);
    add_full_laggard(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 13),
        span,
    );
    add_five_replicas(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 14),
        span,
    );
    add_scaling(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 15),
        span,
    );
    add_disaster_recovery(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 17),
        span,
    );
    postpone_models(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 18),
        span,
    );
    add_races(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 20),
        span,
    );
    add_stream(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 57),
        span,
    );
    add_balancer_and_hung_apply(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 40),
        span,
    );
    disturb_splits(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 23),
        span,
    );
    add_declarations(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 108),
        span,
    );
    add_close_rules(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 204),
        span,
    );
    add_expiring_work(
        &mut shape,
        &mut Prng::new(u128::from(seed) << 64 | 205),
        span,
    );
    focus::join_swarm(&mut shape, span);
    if shape.faults.iter().any(|fault| fault.kind.fills_disk()) {
        // The simulated reserve is a megabyte, where a real one holds a second of the largest commands.
        shape.tenants.retain(|tenant| !tenant.writes_megabytes());
        // A real one also holds 32 times the rows that may wait for their write-back, and so does this one with the second
        // alternative, 32 KiB.
        let dirty_bytes = "write-back: dirty bytes".into();
        shape.chosen_knobs.entry(dirty_bytes).or_insert(1);
    }
    shape.faults.sort_by_key(|fault| fault.at);
    shape
}

/// Runs with chaos or an engine bug have no tenants, and the first level has no operator who changes a namespace.
fn add_declarations(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let has_tenants = shape.level > features::FIRST && !shape.has_chaos && !has_engine_bug(shape);
    if has_tenants && one_in(prng, 2) {
        let fixed_level = (!shape.upgrades).then_some(shape.level);
        let tenant = Tenant::draw_declared(prng, span, shape.archives, fixed_level);
        shape.tenants.push(tenant);
    }
}

fn add_close_rules(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if allows_rules(shape) && one_in(prng, 4) {
        shape.tenants.push(Tenant::draw_close_rules(prng, span));
    }
}

/// Few runs lose their majority, and only those show what a recovery makes of expired work. So most of them get it.
fn add_expiring_work(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let eighths = if shape.loses_majority { 6 } else { 1 };
    if allows_rules(shape) && prng.below(8) < eighths {
        shape.tenants.push(Tenant::draw_expiring_work(prng, span));
    }
}

/// Whether a tenant with retention rules can join. Runs with chaos or an engine bug have no tenants.
fn allows_rules(shape: &Shape) -> bool {
    let has_tenants = !shape.has_chaos && !has_engine_bug(shape);
    has_tenants && shape.level >= features::CLOSE_RULES && !postpones_retention(shape)
}

/// After a large jump of a clock, retention waits for longer than a run lasts.
fn postpones_retention(shape: &Shape) -> bool {
    shape
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, Kind::ClockJump(by) if by.abs() > 60_000))
}

/// A single node has neither: there is no other node to send its clients or its groups to.
fn add_balancer_and_hung_apply(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let founders = shape.clocks.len() - shape.joiners;
    if founders == 1 {
        return;
    }
    shape.has_balancer = one_in(prng, 3);

    if one_in(prng, 8) {
        shape.faults.push(Fault {
            kind: Kind::HungApply(1 + prng.below(3)),
            ..Fault::lasting(prng, founders, span)
        });
        shape.probes = true;
    }
}

/// With a generator of its own, so that a seed draws the same for everything else with and without it.
fn add_nexus(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if !one_in(prng, 4) {
        return;
    }
    let tenant = Tenant::draw_nexus(prng, span, shape.access);
    let blow = pick(
        prng,
        &[
            Blow::Crash(Crash::Power),
            Blow::Crash(Crash::Process),
            Blow::Stall,
        ],
    );
    let at = tenant.at + Duration::from_millis(prng.below(4_000));
    let fault = Fault {
        at,
        kind: Kind::Aimed(Kind::AT_NEXUS_RESULT, blow),
        ..Fault::crash(prng, span)
    };
    shape.faults.extend(one_in(prng, 2).then_some(fault));
    shape.tenants.push(tenant);
}

/// Two teams join the runs with API keys. Earlier feature levels do not keep them apart, and runs with chaos or an
/// engine bug have no tenants.
fn add_teams(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if shape.access && shape.level == features::NEWEST && !shape.has_chaos && !has_engine_bug(shape)
    {
        shape.tenants.push(Tenant::draw_teams(prng, span));
    }
}

/// Adds delays of tasks, and the tenants that keep many tasks busy with the same rows. Those find little without
/// delays, so they are rarer there.
fn add_races(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let has_delays = one_in(prng, 2);
    if has_delays {
        // Work that begins at the end of the span meets delays too. Postponed models find a calm cluster again.
        shape.delays = Some(delays::draw(prng, span + Duration::from_secs(4)));
    }

    // The same runs have no other tenants either.
    if shape.level == features::FIRST || shape.has_chaos || has_engine_bug(shape) {
        return;
    }

    // Its split could begin at any time, and a cluster that is about to be replaced must not be in one.
    let is_replaced = shape.loses_majority || shape.promotes;
    if one_in(prng, if has_delays { 2 } else { 12 }) && !is_replaced {
        // Its split would be refused for a long time after another one, so it comes first.
        let first_split = shape
            .operations
            .iter()
            .find(|operation| matches!(operation.action, Action::Split { .. }));
        let latest = first_split.map_or(span, |split| {
            split.at.saturating_sub(Duration::from_secs(2))
        });
        let mut at = draw_start(shape, prng, span).min(latest);

        // Amid faults the parents mostly stand still while the slots change hands. Races need no fault.
        let calm = shape.healed_at().max(span) + Duration::from_secs(3);
        if let Some(plan) = &mut shape.delays {
            if !one_in(prng, 3) {
                at = calm;
            }
            // Under delays it takes many seconds until the slots change hands, and that moment must still have them.
            plan.until = plan.until.max(at + Duration::from_secs(15));
        }
        let tenant = Tenant::draw_fan_out(prng, at, shape.shards);
        shape.tenants.push(tenant);
        add_outbox_mistakes(shape, &mut Prng::new(u128::from(shape.seed) << 64 | 21), at);

        // An abort gives deep outboxes back to the shard that had frozen them.
        let own = &mut Prng::new(u128::from(shape.seed) << 64 | 24);
        if one_in(own, 6) {
            add_abort(shape, own, at);
        }
    }
    if one_in(prng, if has_delays { 3 } else { 12 }) {
        let at = draw_start(shape, prng, span);
        shape.tenants.push(Tenant::draw_signal_order(prng, at));
    }
}

/// A stream needs a feature level at which its limit of updates can be raised. Runs with chaos or an engine bug have no
/// tenants.
fn add_stream(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let has_limits = shape.level >= features::CONFIGURED_RUN_LIMITS;
    if has_limits && !shape.has_chaos && !has_engine_bug(shape) && one_in(prng, 6) {
        let at = draw_start(shape, prng, span);
        shape.tenants.push(Tenant::draw_stream(prng, at));
    }
}

/// Aborts some splits, and plants a wrong row before a last one.
fn disturb_splits(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let splits = shape
        .operations
        .iter()
        .filter(|operation| matches!(operation.action, Action::Split { .. }));
    let mut times: Vec<Duration> = splits.map(|split| split.at).collect();
    if shape.autoscaling.is_some() {
        times.push(Duration::from_micros(prng.below(span.as_micros() as u64)));
    }
    for at in times {
        if one_in(prng, 4) {
            add_abort(shape, prng, at);
        }
    }

    if one_in(prng, 8) {
        let wrong_rows = [
            WrongRow::InLeader,
            WrongRow::InLeader,
            WrongRow::InFollower,
            WrongRow::InFollowerOfLostLeader,
            WrongRow::Untracked,
        ];
        shape.wrong_row = Some(pick(prng, &wrong_rows));
    }
}

/// An operator aborts the first split from this time on.
fn add_abort(shape: &mut Shape, prng: &mut Prng, at: Duration) {
    if shape.level < features::ABORTABLE_SPLITS {
        return;
    }

    shape.faults.push(Fault {
        at,
        lasts: Duration::ZERO,
        node: 0,
        kind: Kind::AbortSplit(pick(prng, &[Moment::BeforeFreeze, Moment::DuringFreeze])),
    });
}

/// Most runs with fan-out get none, since a planted mistake excuses the corrections by which a real one would show.
fn add_outbox_mistakes(shape: &mut Shape, prng: &mut Prng, from: Duration) {
    if shape.level < features::BELOW_MARK_OUTCOME || !one_in(prng, 4) {
        return;
    }

    // A restored cluster would have the losses without the repairs.
    let is_copied = shape.archives || shape.backups.is_some();
    let fate = if is_copied || one_in(prng, 2) {
        Fate::Forgotten
    } else {
        Fate::Lost
    };
    shape.outbox_mistakes = Some(OutboxMistakes { from, fate });

    // With production's interval no check would come within the run.
    shape.chosen_knobs.insert(
        "leader cache: interval of checks".into(),
        pick(prng, &[0, 1]),
    );
}

/// Draws when a short workload begins: in half of the runs just before a fault, so that it meets a change of leader.
fn draw_start(shape: &Shape, prng: &mut Prng, span: Duration) -> Duration {
    if shape.faults.is_empty() || one_in(prng, 2) {
        return Duration::from_micros(prng.below(span.as_micros() as u64));
    }

    let fault = &shape.faults[prng.below(shape.faults.len() as u64) as usize];
    let lead = Duration::from_millis(prng.below(1_500));
    fault.at.min(span).saturating_sub(lead)
}

fn add_scaling(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if shape.clocks.len() == 1 && one_in(prng, 2) {
        shape.split(prng, 1, span);
    }
    if one_in(prng, 4) {
        shape.autoscaling = Some(Autoscaling {
            delay: Duration::from_secs(pick(prng, &[2, 2, 6])),
            shard_bytes_max: pick(prng, &[u64::MAX, u64::MAX, 20 << 10]),
            shards_max: shape.shards + pick(prng, &[1, 1, 2]),
            entry_cost: Duration::from_millis(
                pick(prng, &[0, 5, 15, 15]) * u64::from(shape.shards),
            ),
        });
    }
    // With production's knobs no simulated queue is hot enough for local matching.
    let has_load_triggers = shape.autoscaling.is_some_and(|it| !it.entry_cost.is_zero());
    let may_match_locally = shape.knobs.1 >= 50 && shape.clocks.len() > 1;
    let is_drawn = one_in(prng, if has_load_triggers { 2 } else { 4 })
        && (has_load_triggers || may_match_locally);
    // Chaos hands tasks out twice on purpose.
    if is_drawn && shape.level > features::FIRST && !shape.has_chaos {
        let tenant = Tenant::draw_hot_queue(prng, span);
        // Its order is checked only in a calm cluster.
        let calm = shape.healed_at().max(span) + Duration::from_secs(25);
        shape.tenants.push(if one_in(prng, 3) {
            Tenant { at: calm, ..tenant }
        } else {
            tenant
        });
    }
}

fn add_damaged_block(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let founders = shape.clocks.len() - shape.joiners;
    // An engine bug or quorum loss may leave a shard one sound replica, and the block may be of that one.
    if founders > 1 && !has_engine_bug(shape) && !shape.loses_majority && one_in(prng, 8) {
        let node = prng.below(founders as u64) as usize;
        shape.faults.push(Fault {
            kind: Kind::DamagedBlock,
            node,
            ..Fault::crash(prng, span)
        });
    }
}

/// In half of these runs a second node fails beside a lasting fault.
fn add_five_replicas(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if shape.clocks.len() - shape.joiners < 5 || one_in(prng, 2) {
        return;
    }
    shape.replicas = 5;
    // An old copy comes back after all other faults.
    let is_old_copy = |it: &Fault| {
        matches!(
            it.kind,
            Kind::OldCopy | Kind::OldCopyBesideLaggard | Kind::OldCopyDuringRestarts
        )
    };
    if shape.probes && !shape.faults.iter().any(is_old_copy) && one_in(prng, 2) {
        let at = shape
            .faults
            .iter()
            .max_by_key(|fault| fault.lasts)
            .map_or(span, |longest| longest.at);
        shape.faults.push(Fault {
            at,
            ..Fault::lasting(prng, 5, span)
        });
    }
}

/// It deletes its rows for a snapshot, so it is kept apart from the same as a damaged block.
fn add_full_laggard(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let founders = shape.clocks.len() - shape.joiners;
    if founders > 1
        && shape.purges.is_some()
        && !shape.probes
        && !has_engine_bug(shape)
        && !shape.loses_majority
        && one_in(prng, 4)
    {
        let (node, lasts) = (prng.below(founders as u64) as usize, Duration::from_secs(4));
        shape.faults.push(Fault {
            kind: Kind::FullLaggard,
            node,
            lasts,
            ..Fault::crash(prng, span / 2)
        });
    }
}

/// What users test their own workflows with: chaos, time skipping and forks.
fn add_workflow_testing(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    shape.has_chaos = one_in(prng, 10);
    if shape.has_chaos {
        // They count attempts and answers, to which chaos adds its own.
        shape.tenants.clear();
    } else if shape.level == features::NEWEST && !has_engine_bug(shape) && one_in(prng, 5) {
        shape.tenants.push(Tenant::draw_time_skipping(prng, span));
    }
}

fn add_large_payloads(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if shape.level >= features::STANDALONE_ACTIVITIES && !shape.has_chaos && !has_engine_bug(shape)
    {
        shape
            .tenants
            .extend(one_in(prng, 8).then(|| Tenant::draw_large_inputs(prng, span)));
        shape
            .tenants
            .extend(one_in(prng, 6).then(|| Tenant::draw_large_results(prng, span)));
    }
}

fn add_disaster_recovery(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if shape.archives && shape.level >= features::STANDBY_FENCE {
        archive::add_switchovers(shape, prng, span);
    }
    let has_jump = postpones_retention(shape);
    if shape.level >= features::ARCHIVAL && !shape.has_chaos && !has_jump && one_in(prng, 7) {
        shape.tenants.push(Tenant::draw_archival(prng, span));
    }
}

/// Until ten seconds after a fault or the boot, a model excuses what does not happen. So in some runs they work only after that.
fn postpone_models(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let calm = shape.healed_at().max(span) + Duration::from_secs(15);
    // By then another cluster would have taken its place.
    if !shape.loses_majority && !shape.promotes && one_in(prng, 3) {
        shape
            .tenants
            .iter_mut()
            .filter(|tenant| tenant.is_model())
            .for_each(|tenant| tenant.at = calm);
    }
}

fn add_migration(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    // Chaos hands tasks out twice on purpose.
    if shape.level >= features::MIGRATIONS
        && !shape.has_chaos
        && !has_engine_bug(shape)
        && one_in(prng, 6)
    {
        let tenant = Tenant::draw_migration(prng, span, shape.level);
        shape.tenants.push(tenant);
    }
}

fn add_generated_calls(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if shape.level > features::FIRST && one_in(prng, 4) {
        shape.tenants.push(Tenant::draw_generated(prng, span));
    }
}

/// At several marks, since a run reaches few of them.
fn add_aimed_faults(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let marks = mark::all();
    for _ in 0..pick(prng, &[0, 0, 0, 0, 6]) {
        let mark = pick(prng, &marks).name;
        shape.faults.push(Fault {
            kind: Kind::aimed_at_mark(prng, mark),
            ..Fault::crash(prng, span / 2)
        });
    }
}

fn add_cluster_features(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let nodes = shape.clocks.len();
    let fault = |prng: &mut Prng, kind| Fault {
        kind,
        node: prng.below(nodes as u64) as usize,
        ..Fault::crash(prng, span)
    };
    if one_in(prng, 3) {
        shape.split(prng, nodes, span);
        let kind = Kind::aimed(prng, Kind::AT_SPLITS);
        shape
            .faults
            .extend(one_in(prng, 2).then(|| fault(prng, kind)));
    }
    if let Some(begins) = shape
        .tenants
        .iter()
        .find(|tenant| tenant.sends_messages())
        .map(|tenant| tenant.at)
    {
        // A leader that stands still for longer than a failover comes back with calls and messages that are out of
        // date, and one that is cut off goes on believing that it leads.
        let deposing = match one_in(prng, 2) {
            true => Kind::Aimed(Kind::AT_DELIVERY, Blow::Stall),
            false => Kind::cutting_off(prng.below(nodes as u64) as usize),
        };
        for kind in [deposing, Kind::LostAnswers(15)] {
            let at = begins + Duration::from_millis(prng.below(3_000));
            let lasts = Duration::from_millis(3_000 + prng.below(5_000));
            shape.faults.extend((!one_in(prng, 4)).then(|| Fault {
                at,
                lasts,
                ..fault(prng, kind)
            }));
        }
    }
    let (joins, replaces) = (one_in(prng, 5), one_in(prng, 4));
    if joins {
        shape.clocks.push(Shape::clock(prng));
        shape.joiners = 1;
        shape.faults.push(Fault {
            node: nodes,
            ..fault(prng, Kind::Join)
        });
    }
    if replaces {
        let (first, count) = (
            prng.below(nodes as u64) as usize,
            pick(prng, &[1, 1, 2, nodes]),
        );
        let kind = pick(
            prng,
            &[
                Kind::LostDisk,
                Kind::LostDisk,
                Kind::FailingDisk(3),
                Kind::FailingDisk(40),
            ],
        );
        shape
            .faults
            .extend((first..first + count).map(|node| Fault {
                node: node % nodes,
                ..fault(prng, kind)
            }));
    }
    let has_spare = shape.clocks.len() > 3;
    let removes = has_spare && one_in(prng, 3);
    if removes {
        shape.faults.push(fault(prng, Kind::Remove));
    }
    if has_spare && one_in(prng, 2) {
        let shard = 1 + prng.below(shape.shards.into()) as u32;
        shape.faults.push(fault(prng, Kind::Move(shard)));
    }
    members::disturb_changes(shape, prng);
    if one_in(prng, 6) {
        members::add_maintenance(shape, prng, span);
    }
    if one_in(prng, 15) {
        members::disturb_founding(shape, prng);
    }
    // Probes need a log that holds more.
    if !shape.probes && one_in(prng, 8) {
        members::add_slow_follower(shape, prng, span);
    }
    if one_in(prng, 8) {
        upgrade::add(shape, prng, span);
    } else if !replaces && !removes && one_in(prng, 6) {
        // A copy is of one member, at one feature level. It comes back after everything else.
        let mut copy = fault(prng, Kind::OldCopy);
        // Below level 3 nobody is asked for commits, and over a lossy network no answer may come in time.
        if copy.at.as_micros().is_multiple_of(2)
            && shape.level == features::NEWEST
            && shape.loss == 0
        {
            copy.kind = match copy.at.as_micros().is_multiple_of(4) {
                true => Kind::OldCopyBesideLaggard,
                false => Kind::OldCopyDuringRestarts,
            };
            // Probes write what the laggard misses.
            shape.probes = true;
        }
        shape.faults.push(Fault {
            lasts: copy.lasts + shape.healed_at().max(span).saturating_sub(copy.at),
            ..copy
        });
    }
    if one_in(prng, 12) {
        wrong_clock::add(shape, prng, span);
    }
}
