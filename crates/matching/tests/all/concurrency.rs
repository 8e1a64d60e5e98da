//! Concurrency limits against a model that counts permits by looking at all tasks.

use std::collections::BTreeMap;

use mainstay_base::Timestamp;
use mainstay_matching::{
    Concurrency, Event, Fairness, Limits, Matching, Output, Poller, QueueKey, QueueKind, Task,
};
use proptest::prelude::*;

const NOW: Timestamp = Timestamp::from_nanos(1);

fn queue() -> QueueKey {
    QueueKey {
        namespace_id: "n".into(),
        name: "q".into(),
        kind: QueueKind::Activity,
    }
}

fn offer(id: u64, key: u64, priority: i32) -> Event {
    let fairness = Fairness {
        key,
        weight_thousandths: 1_000,
    };
    Event::Offer {
        queue: queue(),
        task: Task {
            id,
            sequence: 0,
            priority,
            created: NOW,
            sticky: false,
            query: false,
            fairness,
            version: 0,
        },
    }
}

fn poll(id: u64) -> Event {
    Event::Poll {
        queue: queue(),
        poller: Poller {
            id,
            ..Poller::default()
        },
    }
}

#[derive(Clone, Debug)]
enum Step {
    Offer { key: u64, priority: i32 },
    Retract(usize),
    Poll,
    Return(usize),
    Limit(Concurrency),
}

fn step() -> impl Strategy<Value = Step> {
    let limit = (
        1..6u32,
        prop::option::of(1..3u32),
        prop::bool::weighted(0.1),
    );
    prop_oneof![
        4 => (0..4u64, 1..4i32).prop_map(|(key, priority)| Step::Offer { key, priority }),
        1 => (0..9usize).prop_map(Step::Retract),
        4 => Just(Step::Poll),
        3 => (0..9usize).prop_map(Step::Return),
        1 => limit.prop_map(|(total, per_key, is_stopped)| Step::Limit(Concurrency { total: Some(total), per_key, is_stopped })),
    ]
}

fn has_permit(limit: Concurrency, running: &[u64], key: u64) -> bool {
    let of_key = running.iter().filter(|other| **other == key).count() as u32;
    !limit.is_stopped
        && Some(running.len() as u32) < limit.total
        && limit.per_key.is_none_or(|most| of_key < most)
}

proptest! {
    #[test]
    fn the_most_urgent_task_with_a_permit_goes_and_no_other(steps in prop::collection::vec(step(), 0..120)) {
        let mut matching = Matching::new(Limits::default());
        let (mut limit, mut polls) = (Concurrency::default(), 0);
        let (mut waiting, mut running) = (BTreeMap::new(), Vec::new());
        let first = Step::Limit(Concurrency { total: Some(3), per_key: Some(1), is_stopped: false });
        for (id, step) in (1..).zip([first].into_iter().chain(steps)) {
            let event = match step {
                Step::Offer { key, priority } => {
                    waiting.insert(id, (key, priority));
                    offer(id, key, priority)
                }
                Step::Retract(at) => {
                    let task = waiting.keys().nth(at).copied().unwrap_or_default();
                    waiting.remove(&task);
                    Event::Retract { task }
                }
                Step::Poll => {
                    polls += 1;
                    poll(id)
                }
                Step::Return(_) if running.is_empty() => continue,
                Step::Return(at) => Event::ReturnPermit { queue: queue(), key: running.swap_remove(at % running.len()) },
                Step::Limit(new) => {
                    limit = new;
                    Event::SetConcurrency { queue: queue(), limit: Some(new), held: (id % 2 == 0).then(|| running.clone()) }
                }
            };
            for output in matching.handle(event, NOW) {
                let Output::Match { task, .. } = output else { unreachable!("no task is sticky") };
                let (key, priority) = waiting.remove(&task).expect("it waited");
                prop_assert!(has_permit(limit, &running, key));
                prop_assert!(!waiting.values().any(|(other, urgency)| *urgency < priority && has_permit(limit, &running, *other)));
                running.push(key);
                polls -= 1;
            }
            prop_assert!(polls == 0 || !waiting.values().any(|(key, _)| has_permit(limit, &running, *key)), "a task waits in vain");
        }
    }
}

#[test]
fn keys_take_turns_at_a_single_permit() {
    let mut matching = Matching::new(Limits::default());
    let limit = Some(Concurrency {
        total: Some(1),
        per_key: None,
        is_stopped: false,
    });
    matching.handle(
        Event::SetConcurrency {
            queue: queue(),
            limit,
            held: None,
        },
        NOW,
    );
    let key_of = |task: u64| 1 + task / 100;
    (0..10)
        .chain(100..110)
        .for_each(|id| drop(matching.handle(offer(id, key_of(id), 3), NOW)));
    let mut keys = Vec::new();
    for id in 0..6 {
        let [Output::Match { task, .. }] = matching.handle(poll(id), NOW)[..] else {
            panic!("a permit is free")
        };
        matching.handle(
            Event::ReturnPermit {
                queue: queue(),
                key: key_of(task),
            },
            NOW,
        );
        keys.push(key_of(task));
    }
    assert_eq!(keys.iter().filter(|key| **key == 2).count(), 3, "{keys:?}");
}
