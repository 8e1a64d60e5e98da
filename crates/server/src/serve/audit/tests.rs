use std::fs;

use mainstay_access::{Caller, CallerKind};
use serde_json::Value;

use super::*;

const AT: Timestamp = Timestamp::from_nanos(1_800_000_000_007_000_000);

fn event<'a>(kind: MethodKind, method: &'a str, refusal: Option<&'a str>) -> AuditEvent<'a> {
    AuditEvent {
        at: AT,
        caller: None,
        address: Some(([10, 0, 0, 7], 1234).into()),
        method,
        kind,
        namespace: "billing",
        subject: "",
        change: "",
        details: None,
        workflow_id: "",
        run_id: "",
        refusal,
        failure: None,
        is_abandoned: false,
    }
}

fn lines(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines()
        .map(|line| serde_json::from_str(line).expect("each line is JSON"))
        .collect()
}

/// Waits until a file has so many lines.
fn await_lines(path: &Path, count: usize) -> Vec<Value> {
    let begin = Instant::now();
    while lines(path).len() < count {
        assert!(
            begin.elapsed() < Duration::from_secs(10),
            "{:?}",
            lines(path)
        );
        thread::yield_now();
    }
    lines(path)
}

#[test]
fn an_event_is_one_line() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("audit.jsonl");
    let log = AuditLog::open(&path, AuditLevel::Changes, "a").expect("opens");
    let caller = Caller {
        key_id: "k1".into(),
        ..Caller::admin(CallerKind::Key, "ops \"1\"\n")
    };
    let terminate = event(MethodKind::Change, "TerminateWorkflowExecution", None);
    log.record(&AuditEvent {
        caller: Some(&caller),
        workflow_id: "order-7",
        ..terminate
    });
    log.record(&AuditEvent {
        failure: Some("no such namespace"),
        ..event(MethodKind::Change, "DeleteNamespace", None)
    });
    log.record(&event(MethodKind::Write, "StartWorkflowExecution", None));
    log.record(&event(
        MethodKind::Read,
        "ListWorkflowExecutions",
        Some("no credentials"),
    ));
    drop(log);
    let text = fs::read_to_string(&path).expect("was written");
    let expected = [
        r#"{"time":"2027-01-15T08:00:00.007Z","node":"a","caller":"ops \"1\"\n","how":"key","key_id":"k1","address":"10.0.0.7:1234","method":"TerminateWorkflowExecution","namespace":"billing","workflow_id":"order-7","outcome":"done"}"#,
        r#"{"time":"2027-01-15T08:00:00.007Z","node":"a","how":"anybody","address":"10.0.0.7:1234","method":"DeleteNamespace","namespace":"billing","outcome":"failed","reason":"no such namespace"}"#,
        r#"{"time":"2027-01-15T08:00:00.007Z","node":"a","address":"10.0.0.7:1234","method":"ListWorkflowExecutions","namespace":"billing","outcome":"refused","reason":"no credentials"}"#,
    ];
    assert_eq!(text.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn levels_take_more_and_more() {
    let takes = |level: AuditLevel| {
        let kinds = [
            MethodKind::Change,
            MethodKind::Write,
            MethodKind::Work,
            MethodKind::Read,
        ];
        kinds.map(|kind| level.takes(&event(kind, "", None)))
    };
    assert_eq!(takes(AuditLevel::Changes), [true, false, false, false]);
    assert_eq!(takes(AuditLevel::Writes), [true, true, false, false]);
    assert_eq!(takes(AuditLevel::All), [true; 4]);
}

fn refused(method: &str) -> Entry {
    Entry::of(&event(MethodKind::Work, method, Some("expired")))
}

#[test]
fn refusals_that_repeat_are_counted() {
    let (mut repeats, begin) = (Repeats::default(), Instant::now());
    let at = |seconds| begin + Duration::from_secs(seconds);
    assert!(
        repeats.take(refused("Poll"), at(0)).is_some()
            && repeats.take(refused("Start"), at(0)).is_some()
    );
    for _ in 0..1_000 {
        assert!(repeats.take(refused("Poll"), at(1)).is_none());
    }
    assert!(repeats.due(at(59)).is_empty());
    assert_eq!(
        repeats
            .due(at(60))
            .iter()
            .map(|entry| entry.repeated)
            .collect::<Vec<_>>(),
        [1_000]
    );
    assert!(
        repeats.take(refused("Poll"), at(61)).is_none(),
        "it goes on"
    );
    assert!(
        repeats.take(refused("Start"), at(61)).is_some(),
        "this one was quiet for a minute"
    );
    assert_eq!(repeats.all().len(), 1);
    for n in 0..2_000 {
        assert!(repeats.take(refused(&n.to_string()), at(62)).is_some());
    }
    assert!(
        repeats
            .take(Entry::of(&event(MethodKind::Change, "0", None)), at(62))
            .is_some(),
        "allowed calls are never counted"
    );
}

#[test]
fn a_file_that_was_moved_is_left_alone() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, moved) = (
        directory.path().join("audit.jsonl"),
        directory.path().join("audit.jsonl.1"),
    );
    let log = AuditLog::open(&path, AuditLevel::Changes, "").expect("opens");
    log.record(&event(MethodKind::Change, "one", None));
    await_lines(&path, 1);
    fs::rename(&path, &moved).expect("moves");
    log.record(&event(MethodKind::Change, "two", None));
    assert_eq!(await_lines(&path, 1)[0]["method"], "two");
    assert_eq!(lines(&moved).len(), 1);
}

#[test]
fn a_full_disk_is_told_and_nothing_is_lost_that_has_room() {
    // Every write to this device fails as on a full disk.
    let log = AuditLog::open(Path::new("/dev/full"), AuditLevel::All, "").expect("opens");
    assert_eq!(log.write_error(), None);
    log.record(&event(MethodKind::Change, "one", None));
    let begin = Instant::now();
    while log.write_error().is_none() {
        assert!(
            begin.elapsed() < Duration::from_secs(10),
            "nobody heard of it"
        );
        thread::yield_now();
    }
    assert!(
        log.write_error()
            .is_some_and(|why| why.contains("/dev/full cannot be written: No space left"))
    );
    // However many come, nobody waits.
    let reason = "x".repeat(1_000);
    for _ in 0..20_000 {
        log.record(&AuditEvent {
            failure: Some(&reason),
            ..event(MethodKind::Change, "more", None)
        });
    }
    assert!(log.shared.lost.load(Ordering::Relaxed) > 0);
}

#[test]
fn a_line_goes_on_where_it_was_cut() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, moved) = (directory.path().join("a"), directory.path().join("b"));
    let mut output = Output::open(&path).expect("opens");
    // As if the disk had taken no more than a part.
    output.add("first\nsecond\n");
    fs::write(&path, "first\nsec").expect("writes");
    output.written(9);
    output.write().expect("has room");
    assert_eq!(fs::read_to_string(&path).expect("reads"), "first\nsecond\n");
    output.add("third\n");
    output.written(2);
    fs::rename(&path, &moved).expect("moves");
    output.write().expect("has room");
    assert_eq!(
        fs::read_to_string(&path).expect("reads"),
        "third\n",
        "another file gets the whole line"
    );
}

#[test]
fn a_path_that_cannot_be_written_is_named() {
    let Err(wrong) = AuditLog::open(Path::new("/no/such/audit.jsonl"), AuditLevel::All, "") else {
        panic!("opened")
    };
    assert!(
        wrong
            .to_string()
            .starts_with("the audit log /no/such/audit.jsonl cannot be opened"),
        "{wrong}"
    );
}
