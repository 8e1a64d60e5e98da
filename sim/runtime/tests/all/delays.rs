//! Delays of tasks: whom they hit, what rows cost, and that they repeat.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::delays::{self, Places, Plan, Rule};
use mainstay_sim_runtime::{Attach, Disk, Handle, Settings, SimRuntime, run, trace};
use mainstay_storage::{StateBatch, StateStore};

const STEP: Duration = Duration::from_millis(10);
const STEPS: u32 = 10;
/// The steps without any delay, and the little time that polls take.
const UNDELAYED: Duration = Duration::from_millis(101);
const ROWS: u32 = 200;
const ROW_TIME: Duration = Duration::from_millis(1);

/// Does some work on a machine that follows the plan. Returns its result, and the delay that was injected.
fn on_delayed_machine<T, F>(seed: u64, plan: Plan, work: fn() -> F) -> (T, Duration)
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let outcome = run(&Settings::new(seed), move || async move {
        let machine = Handle::current()
            .create_node()
            .build_at([10, 0, 0, 1].into());
        delays::begin(plan, seed, [machine.id()]);

        let result = machine.spawn(work()).await.expect("the work ends");
        (result, delays::injected(Duration::ZERO..trace::now()))
    });
    outcome.result.expect("nothing panics")
}

async fn take_steps() -> Duration {
    let began = trace::now();
    for _ in 0..STEPS {
        SimRuntime::sleep(STEP).await;
    }
    trace::now() - began
}

async fn tortoise() -> Duration {
    take_steps().await
}

async fn hare() -> Duration {
    take_steps().await
}

/// Returns how long the tortoise and the hare took.
async fn race() -> [Duration; 2] {
    let tortoise = SimRuntime::spawn_joinable("runner", tortoise());
    let hare = SimRuntime::spawn_joinable("runner", hare());
    [
        tortoise.await.expect("it arrives"),
        hare.await.expect("it arrives"),
    ]
}

fn slow_tortoise() -> Plan {
    Plan {
        until: Duration::from_secs(60),
        slow_places: Places::Named(vec!["all::delays::tortoise".into()]),
        slow_task: Some(Rule {
            one_in: 1,
            shortest: STEP,
            longest: 10 * STEP,
        }),
        ..Plan::default()
    }
}

#[test]
fn only_the_tasks_of_a_slow_place_wait_and_no_longer_than_is_recorded() {
    let ([tortoise, hare], injected) = on_delayed_machine(1, slow_tortoise(), race);

    assert!(hare < UNDELAYED, "{hare:?}");
    assert!(tortoise >= 2 * STEPS * STEP, "{tortoise:?}");
    assert!(tortoise < UNDELAYED + injected, "{tortoise:?} {injected:?}");
}

#[test]
fn no_delay_begins_after_the_end_of_the_plan() {
    let plan = Plan {
        until: Duration::ZERO,
        ..slow_tortoise()
    };

    let ([tortoise, _], injected) = on_delayed_machine(1, plan, race);

    assert!(tortoise < UNDELAYED, "{tortoise:?}");
    assert_eq!(injected, Duration::ZERO);
}

#[test]
fn the_seed_decides_the_delays() {
    let plan = Plan {
        any_task: slow_tortoise().slow_task,
        ..slow_tortoise()
    };

    let [first, again, other] = [1, 1, 2].map(|seed| on_delayed_machine(seed, plan.clone(), race));

    assert_eq!(first, again);
    assert_ne!(first, other);
}

fn scan_all(state: &dyn StateStore) {
    state
        .scan(&[], &[0xff], &mut |_, _| true)
        .expect("the disk is sound");
}

/// Returns how long it took to go on after a scan in a task, and after one in a disk operation.
async fn scan_twice() -> [Duration; 2] {
    let (_log, state) = Disk::new().open();
    let mut batch = StateBatch::new();
    for number in 0..ROWS {
        batch.put(number.to_be_bytes().to_vec(), Bytes::new());
    }
    state.write(batch).expect("the disk is sound");

    let began = trace::now();
    let state_of_task = Arc::clone(&state);
    let task = SimRuntime::spawn(async move {
        scan_all(&*state_of_task);
        SimRuntime::sleep(STEP).await;
    });
    task.await.expect("the scan ends");
    let in_task = trace::now() - began;

    let began = trace::now();
    SimRuntime::disk(move || scan_all(&*state)).await;
    [in_task, trace::now() - began]
}

#[test]
fn a_scan_takes_time_by_its_rows() {
    let plan = Plan {
        until: Duration::from_secs(60),
        row_time: ROW_TIME,
        ..Plan::default()
    };

    let (scans, _) = on_delayed_machine(1, plan, scan_twice);

    let expected = ROWS * ROW_TIME..ROWS * ROW_TIME + STEP;
    assert!(
        scans.iter().all(|took| expected.contains(took)),
        "{scans:?}"
    );
}
