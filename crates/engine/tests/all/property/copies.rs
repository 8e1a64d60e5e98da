//! A random conversation is copied into another shard, as a migration does it.

use mainstay_api::RawHistory;
use mainstay_api::log::{ImportCopy, RunCopy, import_copy::Change};
use mainstay_api::record::{MigrationRecord, migration_record::Phase};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_base::Timestamp;
use mainstay_engine::{Table, check_copy, describe};
use prost::Message;

use super::*;

type Description = api::DescribeWorkflowExecutionResponse;

/// No description shows a sticky queue , and a run with a callback does not move.
fn steps(most: usize) -> impl Strategy<Value = Vec<Step>> {
    let movable = step().prop_map(|mut step| {
        match &mut step {
            Step::Start { callbacks, .. } => *callbacks = 0,
            Step::Poll { sticky }
            | Step::Complete { sticky, .. }
            | Step::PollSpeculative { sticky } => *sticky = false,
            _ => {}
        }
        step
    });
    prop::collection::vec(movable, 1..most)
}

/// All runs, the closed ones first.
fn runs(talk: &Talk) -> Vec<(String, RunCopy, Description)> {
    let (Machine { store, now_ns, .. }, mut all) = (&talk.machine, Vec::new());
    for entity in store.rows.keys() {
        for run in store.runs(entity) {
            let shown = describe(
                store,
                entity,
                &run.to_string(),
                &[],
                Timestamp::from_nanos(*now_ns),
            )
            .unwrap()
            .unwrap();
            let events = store
                .records::<RawHistory>(entity, Table::History, run)
                .into_iter()
                .flat_map(|(_, it)| it.events)
                .collect();
            let is_current = talk
                .machine
                .current(&entity.workflow_id)
                .is_some_and(|it| it.run_id == run.to_string());
            all.push((
                entity.workflow_id.clone(),
                RunCopy {
                    description: shown.encode_to_vec().into(),
                    events,
                    is_current,
                },
                shown,
            ));
        }
    }
    all.sort_by_key(|(_, copy, _)| copy.is_current);
    all
}

fn held() -> Talk {
    let mut target = talk(&[], false, false).unwrap();
    let migration = MigrationRecord {
        phase: Phase::Copying as i32,
        pass: 1,
        ..Default::default()
    };
    target
        .machine
        .store
        .namespaces
        .values_mut()
        .next()
        .unwrap()
        .migration = Some(Box::new(migration));
    target
}

fn import(target: &mut Talk, workflow_id: &str, change: Change) -> Result<Reply, Error> {
    target
        .machine
        .apply(
            workflow_id,
            Op::ImportCopy(ImportCopy {
                pass: 1,
                change: Some(change),
            }),
        )
        .0
}

/// Returns whether all runs could be copied.
fn copy_all(source: &Talk, target: &mut Talk) -> bool {
    target.machine.now_ns = source.machine.now_ns;
    for entity in target
        .machine
        .store
        .rows
        .keys()
        .cloned()
        .collect::<Vec<_>>()
    {
        for gone in target
            .machine
            .store
            .runs(&entity)
            .difference(&source.machine.store.runs(&entity))
        {
            import(
                target,
                &entity.workflow_id,
                Change::RemovedRunId(gone.to_string()),
            )
            .unwrap();
        }
    }
    let refusals = runs(source)
        .into_iter()
        .filter_map(|(id, copy, _)| import(target, &id, Change::Run(copy)).err());
    let is_busy = |refusal: &Error| {
        ["must not be started", "must be answered", "Nexus operation"]
            .iter()
            .any(|it| refusal.to_string().contains(it))
    };
    refusals
        .inspect(|refusal| assert!(is_busy(refusal), "{refusal}"))
        .count()
        == 0
}

fn events(copy: &RunCopy) -> Vec<(EventType, i64)> {
    let decoded = copy
        .events
        .iter()
        .map(|event| HistoryEvent::decode(event.clone()).unwrap());
    decoded
        .map(|event| {
            (
                event.event_type(),
                mainstay_api::time::time_ns(event.event_time.as_ref()),
            )
        })
        .collect()
}

/// Without what a closed run has left pending, and without the search attributes that the server derives.
fn comparable(mut shown: Description) -> Description {
    let info = shown.workflow_execution_info.as_mut().unwrap();
    info.search_attributes
        .as_mut()
        .unwrap()
        .indexed_fields
        .retain(|name, _| !name.starts_with("Temporal"));
    let Description {
        workflow_execution_info,
        workflow_extended_info,
        execution_config,
        ..
    } = shown.clone();
    match workflow_execution_info.as_ref().unwrap().close_time {
        Some(_) => Description {
            workflow_execution_info,
            workflow_extended_info,
            execution_config,
            ..Default::default()
        },
        None => shown,
    }
}

fn settle(talk: &mut Talk) {
    talk.take(&Step::FailTask);
    (0..6).for_each(|_| {
        talk.take(&Step::Deliver {
            from: 0,
            count: 100,
            floors: false,
            acknowledge: true,
        })
    });
    talk.machine.speculative = None;
    talk.delivered.clear();
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 4_000, ..ProptestConfig::default() })]

    #[test]
    fn copies_are_described_and_continue_like_their_originals(ahead in steps(50), before in steps(20), after in steps(30)) {
        let (mut source, mut target) = (talk(&ahead, false, false)?, held());
        copy_all(&source, &mut target);
        before.iter().for_each(|step| source.take(step));
        settle(&mut source);
        if !copy_all(&source, &mut target) || source.machine.current("wf").is_none() {
            return Ok(());
        }
        prop_assert!(target.machine.outbox().is_empty());
        for ((_, copy, shown), (_, original, expected)) in runs(&target).into_iter().zip(runs(&source)) {
            prop_assert_eq!((copy.events, copy.is_current), (original.events, original.is_current));
            prop_assert_eq!(comparable(shown), comparable(expected));
        }
        // A signal-with-start ends the start delay of a paused run, and looks like a signal, which does not.
        let [original, copy] = [&source, &target].map(|talk| talk.machine.current("wf").unwrap());
        if original.pause.is_some() && original.signal_count > 0 && copy.first_task_backoff && !original.first_task_backoff {
            return Ok(());
        }
        (target.task, target.activities, target.polls) = (source.task.clone(), source.activities.clone(), source.polls);
        for talk in [&mut source, &mut target] {
            talk.take(&Step::Advance { ms: 0 });
            (talk.machine.log_index, talk.sorts_tasks, talk.call, talk.operations) = (10_000, true, None, Vec::new());
        }
        target.machine.store.namespaces = source.machine.store.namespaces.clone();
        for step in &after {
            let count = runs(&source).len();
            source.take(step);
            // No API shows where the batches of a history end, so a copy accepts a reset at more events.
            let is_refused_reset = matches!(step, Step::Reset { .. }) && runs(&source).len() == count;
            target.take(if is_refused_reset { &Step::Reset { finish: 0 } } else { step });
            let [original, copy] = [&source, &target].map(|talk| {
                runs(talk).iter().map(|(id, copy, _)| (id.clone(), events(copy))).collect::<Vec<_>>()
            });
            prop_assert_eq!(copy, original, "after {:?}", step);
            let problems = rebuild::check_all(&target.machine.store);
            prop_assert!(problems.is_empty(), "after {step:?}: {problems:#?}");
        }
    }

    #[test]
    fn damaged_copies_are_refused_before_the_log_or_go_on(
        before in steps(50),
        in_event: Option<prop::sample::Index>,
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..3),
        after in steps(20),
    ) {
        let (mut source, mut target) = (talk(&before, false, false)?, held());
        settle(&mut source);
        let Some((id, mut copy, _)) = runs(&source).pop() else { return Ok(()) };
        let damaged = in_event.map_or(&mut copy.description, |at| at.get_mut(&mut copy.events));
        let mut bytes = damaged.to_vec();
        damage.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
        *damaged = bytes.into();
        (target.machine.now_ns, target.machine.log_index) = (source.machine.now_ns, 10_000);
        prop_assert_eq!(check_copy(&id, &copy).err(), import(&mut target, &id, Change::Run(copy)).err());
        after.iter().for_each(|step| target.take(step));
        runs(&target);
    }
}
