use futures_util::FutureExt;
use mainstay_api::peer::{LoadId, Withdrawal};
use mainstay_api::record::{ClusterRecord, MemberRecord, task_row};
use mainstay_matching::QueueKind;

use super::*;

fn owners(epoch: u64, live: &[u64]) -> Owners {
    let members = live.iter().map(|id| MemberRecord {
        node_id: *id,
        alive: true,
        ..MemberRecord::default()
    });
    Owners::new(
        4,
        &ClusterRecord {
            epoch,
            members: members.collect(),
        },
    )
}

#[test]
fn what_is_offered_as_of_a_later_epoch_stays_until_that_is_known() {
    let dispatch = Dispatch::new(4, true, Queues::new(Arc::default()), Arc::default());
    let now = Timestamp::from_nanos(1);
    let all = owners(3, &[1, 4]);
    let key = |number| QueueKey {
        namespace_id: "n".into(),
        name: format!("q{number}"),
        kind: QueueKind::Activity,
    };
    let queue = (0..)
        .map(key)
        .find(|queue| all.is_mine(queue))
        .expect("one of all queues");
    let row = TaskRow {
        kind: task_row::Kind::Activity as i32,
        namespace_id: queue.namespace_id.clone(),
        task_queue: queue.name.clone(),
        sequence: 7,
        ..TaskRow::default()
    };
    let offer = MatchedTask::Row { group: 1, row }.offer(&queue, false, 1);
    // The node was down for an epoch. It learns that only after a leader has offered it a task for the next epoch.
    dispatch.set_owners(owners(1, &[1, 4]), now);
    dispatch.receive(
        Offers {
            epoch: 3,
            offers: vec![offer],
        },
        now,
    );
    dispatch.set_owners(owners(2, &[1]), now);
    dispatch.set_owners(all, now);
    assert_eq!(dispatch.sizes().1, 1);
    dispatch.set_owners(owners(4, &[1]), now);
    assert_eq!(dispatch.sizes().1, 0);
}

#[test]
fn tasks_of_a_lost_shard_are_withheld_and_come_back_though_the_owners_are_stale() {
    let dispatch = Dispatch::new(4, true, Queues::new(Arc::default()), Arc::default());
    let now = Timestamp::from_nanos(1);
    let current = owners(3, &[4]);
    let queue = QueueKey {
        namespace_id: "n".into(),
        name: "q".into(),
        kind: QueueKind::Activity,
    };
    let receive = |group, sequence| {
        let row = row(&queue, sequence);
        let offers = vec![MatchedTask::Row { group, row }.offer(&queue, false, 1)];
        dispatch.receive(Offers { epoch: 3, offers }, now);
    };
    let queued = || dispatch.sizes().1;
    // By the epoch that this node knows, the queue is another node's.
    dispatch.set_owners(owners(2, &[1]), now);

    receive(1, 7);
    receive(2, 7);
    dispatch.set_lost_shards([1].into(), now);
    receive(1, 8);
    assert_eq!(queued(), 1);

    dispatch.set_lost_shards([].into(), now);
    dispatch.set_owners(current, now);
    assert_eq!(queued(), 3);
}

#[test]
fn a_withdrawal_does_not_undo_the_offer_of_a_later_load() {
    let now = Timestamp::from_nanos(1);
    let queue = QueueKey {
        namespace_id: "n".into(),
        name: "q".into(),
        kind: QueueKind::Activity,
    };
    let notice = |what| Offer {
        group: 1,
        what: Some(what),
        queue: None,
    };
    let begun = |load| notice(What::LoadBegun(load));
    let withdrawn = |load| {
        notice(What::Withdrawn(Withdrawal {
            sequence: 7,
            load: Some(load),
        }))
    };
    let row = row(&queue, 7);
    let offer = MatchedTask::Row { group: 1, row }.offer(&queue, false, 1);

    let load = |term, generation| LoadId { term, generation };
    let later = load(5, 2);
    let of_earlier_leader = load(4, 9);
    let of_same_leader = load(5, 1);

    // The earlier notice arrives before, amid or after those of the later load.
    for earlier in [of_earlier_leader, of_same_leader] {
        for position in 0..=2 {
            let dispatch = Dispatch::new(4, true, Queues::new(Arc::default()), Arc::default());
            let mut offers = vec![begun(later), offer.clone()];
            offers.insert(position, withdrawn(earlier));
            dispatch.receive(Offers { epoch: 0, offers }, now);
            assert_eq!(dispatch.sizes().1, 1, "{earlier:?} at {position}");

            let offers = vec![begun(earlier), withdrawn(earlier)];
            dispatch.receive(Offers { epoch: 0, offers }, now);
            assert_eq!(dispatch.sizes().1, 1, "the latest load does not go back");

            let offers = vec![withdrawn(later)];
            dispatch.receive(Offers { epoch: 0, offers }, now);
            assert_eq!(dispatch.sizes().1, 0);
        }
    }
}

#[tokio::test]
async fn a_poll_that_ends_still_gets_what_is_being_started_for_it() {
    let dispatch = Dispatch::new(1, false, Queues::new(Arc::default()), Arc::default());
    let now = Timestamp::from_nanos(1);
    let queue = QueueKey {
        namespace_id: "n".into(),
        name: "q".into(),
        kind: QueueKind::Workflow,
    };
    for is_started in [true, false] {
        let mut poll = dispatch.poll(queue.clone(), Poller::default(), Arc::new(move || now));
        let (reservation, _) = dispatch.reserve(&queue, now).expect("a poll waits");
        dispatch.unload(queue.clone(), now);
        let mut ended = Box::pin(poll.ended());
        assert!(
            ended.as_mut().now_or_never().is_none(),
            "it is not known yet"
        );
        if is_started {
            dispatch.fulfil(
                &reservation,
                started_task::Task::WorkflowTask(Default::default()),
                now,
            );
        } else {
            dispatch.release(reservation, now);
        }
        assert_eq!(ended.await.expect("the owner stays").is_some(), is_started);
    }
    assert!(
        dispatch.reserve(&queue, now).is_none(),
        "nobody waits any more"
    );
}

fn row(queue: &QueueKey, sequence: u64) -> TaskRow {
    TaskRow {
        kind: task_row::Kind::Activity as i32,
        namespace_id: queue.namespace_id.clone(),
        task_queue: queue.name.clone(),
        sequence,
        ..TaskRow::default()
    }
}

#[test]
fn a_task_whose_poll_ended_goes_to_one_other_poll() {
    let dispatch = Dispatch::new(1, false, Queues::new(Arc::default()), Arc::default());
    let now = Timestamp::from_nanos(1);
    let queue = QueueKey {
        namespace_id: "n".into(),
        name: "q".into(),
        kind: QueueKind::Activity,
    };
    let poll = || dispatch.poll(queue.clone(), Poller::default(), Arc::new(move || now));
    let ended = poll();
    dispatch.offer_row(1, row(&queue, 7), now);
    dispatch.offer_row(1, row(&queue, 8), now);
    dispatch.offer_row(1, row(&queue, 8), now);
    assert_eq!(
        dispatch.sizes().1,
        1,
        "one has a poll, and the other waits once"
    );
    drop(ended);
    let (mut first, mut second, mut third) = (poll(), poll(), poll());
    let matched = |poll: &mut WaitingPoll<'_>| match poll.matched().now_or_never() {
        Some(Ok(Some(MatchedTask::Row { row, .. }))) => row.sequence,
        _ => 0,
    };
    let mut sequences = [
        matched(&mut first),
        matched(&mut second),
        matched(&mut third),
    ];
    sequences.sort_unstable();
    assert_eq!(sequences, [0, 7, 8]);
}

#[test]
fn a_leader_notices_a_backlog_in_the_queue_of_another_node() {
    let dispatch = Dispatch::new(4, true, Queues::new(Arc::default()), Arc::default());
    let at = |ms: i64| Timestamp::from_nanos(ms * 1_000_000);
    let all = owners(1, &[1, 4]);
    let key = |number| QueueKey {
        namespace_id: "n".into(),
        name: format!("q{number}"),
        kind: QueueKind::Activity,
    };
    let queue = (0..)
        .map(key)
        .find(|queue| !all.is_mine(queue))
        .expect("one of all queues");
    dispatch.set_owners(all, at(0));
    for sequence in 7..20 {
        dispatch.offer_row(1, row(&queue, sequence), at(0));
    }
    // As the engine does, which makes the row anew to remove it.
    let start = |sequence, ms| {
        dispatch.retract_row(
            1,
            &TaskRow {
                created_ns: at(ms).as_nanos(),
                ..row(&queue, sequence)
            },
            at(ms),
        );
    };
    start(7, 600);
    assert_eq!(
        dispatch.workers(at(600)),
        Workers::Wait,
        "one task says nothing"
    );
    (8..20).for_each(|sequence| start(sequence, 1_200));
    assert_eq!(dispatch.workers(at(1_300)), Workers::AreBehind);
    assert_eq!(
        dispatch.workers(at(3_000)),
        Workers::Wait,
        "no other has waited since"
    );
}

#[test]
fn an_owner_offers_a_task_again_unless_its_start_is_reported() {
    let dispatch = Dispatch::new(4, true, Queues::new(Arc::default()), Arc::default());
    let at = |seconds: i64| Timestamp::from_nanos(seconds * 1_000_000_000);
    let queue = QueueKey {
        namespace_id: "n".into(),
        name: "q".into(),
        kind: QueueKind::Activity,
    };
    for sequence in [7, 8] {
        let mut poll = dispatch.poll(queue.clone(), Poller::default(), Arc::new(move || at(1)));
        dispatch.offer_row(1, row(&queue, sequence), at(1));
        assert!(matches!(
            poll.matched().now_or_never(),
            Some(Ok(Some(MatchedTask::Row { .. })))
        ));
    }
    dispatch.retract_row(1, &row(&queue, 7), at(2));
    dispatch.tick(at(5));
    assert_eq!(dispatch.sizes().1, 0, "the second may still be started");
    dispatch.tick(at(7));
    assert_eq!(dispatch.sizes().1, 1, "its poller is gone");
}

#[test]
fn local_match_that_does_not_start_is_offered_to_the_owner() {
    let dispatch = Dispatch::new(4, true, Queues::new(Arc::default()), Arc::default());
    let (now, all, poller) = (
        Timestamp::from_nanos(1),
        owners(1, &[1, 4]),
        Poller::default(),
    );
    let key = |number| QueueKey {
        namespace_id: "n".into(),
        name: format!("q{number}"),
        kind: QueueKind::Activity,
    };
    let queue = (0..)
        .map(key)
        .find(|queue| !all.is_mine(queue))
        .expect("one of all queues");
    dispatch.set_owners(all, now);
    let _at_owner = dispatch.poll_remotely(&queue, &poller, Arc::new(move || now));
    dispatch.take_lease(&queue, now, now);
    for sequence in [7, 8] {
        let mut poll = dispatch
            .poll_locally(&queue, &poller, Arc::new(move || now))
            .expect("it has a lease");
        dispatch.offer_new_row(1, row(&queue, sequence), now);
        assert!(matches!(poll.matched().now_or_never(), Some(Ok(Some(_)))));
    }
    dispatch.retract_row(1, &row(&queue, 7), now);
    dispatch.tick(now + START_TIMEOUT.get());
    let sent = Vec::from_iter(
        dispatch
            .outbox
            .take()
            .into_iter()
            .flat_map(|(_, sent)| sent.offers)
            .map(|offer| offer.what),
    );
    assert_eq!(sent, [Some(What::Row(row(&queue, 8)))]);
}
