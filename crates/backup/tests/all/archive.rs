//! A cluster is archived, and restored to points in time, with object stores that fail in all ways.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_api::admin::{BackupGroup, BackupPart, BackupPoint};
use mainstay_api::log::{Command, Entry, StartWorkflow, command::Op};
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use mainstay_backup::archive::{
    Archive, ConflictingCluster, CopyWriter, End, ListEntry, MARK, Progress, ReplayStats, Span,
    Store, StoreError, replay,
};
use mainstay_backup::{Key, Problem};
use mainstay_consensus::read_part;
use mainstay_node::FirstNode;
use mainstay_shard::{ListSpace, Shard};
use mainstay_storage::{MemoryLog, MemoryState, StateBatch, StateStore};
use prost::Message;

const CLUSTER: &str = "old";

/// A store in memory, with the faults of real ones.
#[derive(Default)]
struct Fake {
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// It is not there.
    is_away: AtomicBool,
    /// It says that it stored something, and has not.
    loses: AtomicBool,
    /// It replaces objects.
    replaces: AtomicBool,
    /// It does not serve the object of this name.
    withheld: Mutex<String>,
    /// The objects that were read.
    read: Mutex<Vec<String>>,
}

impl Fake {
    fn objects(&self) -> Result<std::sync::MutexGuard<'_, BTreeMap<String, Bytes>>, StoreError> {
        match self.is_away.load(Ordering::Relaxed) {
            true => Err(StoreError::Failed("it is away".into())),
            false => Ok(self.objects.lock().expect("nobody panicked")),
        }
    }
}

impl Store for Fake {
    fn address(&self) -> &str {
        "fake://"
    }

    fn create<'a>(
        &'a self,
        name: &'a str,
        content: Bytes,
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let mut objects = self.objects()?;
            if objects.contains_key(name) && !self.replaces.load(Ordering::Relaxed) {
                return Err(StoreError::Exists);
            }
            if !self.loses.load(Ordering::Relaxed) {
                objects.insert(name.into(), content);
            }
            Ok(())
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(async move {
            if *self.withheld.lock().expect("nobody panicked") == name {
                return Err(StoreError::Failed("it is throttled".into()));
            }
            self.read.lock().expect("nobody panicked").push(name.into());
            Ok(self.objects()?.get(name).cloned())
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<u64>, StoreError>> {
        Box::pin(async move {
            Ok(self
                .objects()?
                .get(name)
                .map(|content| content.len() as u64))
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<ListEntry>, StoreError>> {
        Box::pin(async move {
            let mut found = BTreeMap::new();
            let prefix = if folder.is_empty() {
                String::new()
            } else {
                format!("{folder}/")
            };
            for (name, content) in self.objects()?.iter() {
                let Some(rest) = name.strip_prefix(&prefix) else {
                    continue;
                };
                match rest.split_once('/') {
                    Some((inner, _)) => found.insert(format!("{prefix}{inner}"), None),
                    None => found.insert(name.clone(), Some(content.len() as u64)),
                };
            }
            Ok(found
                .into_iter()
                .map(|(name, bytes)| ListEntry { name, bytes })
                .collect())
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            self.objects()?.remove(name);
            Ok(())
        })
    }
}

/// A shard whose log starts a workflow with each entry.
struct Old {
    state: Arc<MemoryState>,
    log: MemoryState,
    last: u64,
}

impl Old {
    fn new() -> Self {
        Self {
            state: Arc::default(),
            log: MemoryState::default(),
            last: 0,
        }
    }

    fn shard(&self) -> Shard {
        Shard::new(1, self.state.clone())
    }

    /// The command that starts a workflow.
    fn entry(index: u64, workflow_id: &str) -> Bytes {
        let request = StartWorkflowExecutionRequest {
            workflow_id: workflow_id.into(),
            workflow_type: Some(WorkflowType { name: "t".into() }),
            task_queue: Some(TaskQueue {
                name: "q".into(),
                ..TaskQueue::default()
            }),
            request_id: format!("r{index}"),
            ..StartWorkflowExecutionRequest::default()
        };
        let command = Command {
            namespace_id: "n".into(),
            workflow_id: request.workflow_id.clone(),
            op: Some(Op::StartWorkflow(StartWorkflow {
                request: Some(request),
            })),
            ..Command::default()
        };
        let entry = Entry {
            now_ns: index as i64,
            seed_low: index,
            version: 2,
            command: Some(command),
            ..Entry::default()
        };
        entry.encode_to_vec().into()
    }

    /// Starts workflows up to this number.
    fn grow(&mut self, upto: u64) {
        for index in self.last + 1..=upto {
            let bytes = Self::entry(index, &format!("w{index}"));
            // The position is the node's own, whatever it says.
            let position = Bytes::copy_from_slice(&index.to_be_bytes());
            self.shard()
                .apply(&[(index, bytes.clone())], position)
                .expect("applies");
            let mut batch = StateBatch::new();
            batch.put(index.to_be_bytes(), bytes);
            self.log.write(batch).expect("writes");
        }
        self.last = upto;
    }

    fn point(&self, taken_ns: i64) -> BackupPoint {
        let groups = vec![BackupGroup {
            group: 1,
            applied: self.last,
        }];
        BackupPoint {
            cluster_id: CLUSTER.into(),
            level: 2,
            taken_ns,
            shards: 1,
            replicas: 3,
            groups,
            ..Default::default()
        }
    }

    /// Archives what was logged since the end, up to a restore point.
    async fn deliver(&self, archive: &Archive, end: &End, taken_ns: i64) -> End {
        let mut next = end.next();
        let from = (end.upto(1).expect("is archived") + 1).to_be_bytes();
        let (commands, _) = read_part(&self.log, &from, &(self.last + 1).to_be_bytes())
            .expect("reads")
            .expect("has some");
        next.add(1, self.last, commands).expect("reads");
        let (upload, end) = archive.pack(next, taken_ns, true, 2).expect("packs");
        assert!(archive.create(&upload).await.expect("stores"));
        assert!(
            archive.create(&upload).await.expect("stores"),
            "an answer that was lost can be asked for again"
        );
        end
    }

    /// Begins an unbroken log, and with it a full copy.
    async fn begin(&self, archive: &Archive, number: u64, taken_ns: i64) -> End {
        let (upload, end) = archive
            .pack(
                End::begin(CLUSTER, number, [(1, self.last)]),
                taken_ns,
                true,
                2,
            )
            .expect("packs");
        assert!(archive.create(&upload).await.expect("stores"));
        self.copy(archive, &end, taken_ns).await;
        end
    }

    async fn copy(&self, archive: &Archive, end: &End, taken_ns: i64) {
        let mut writer = CopyWriter::new(&self.point(taken_ns), end, taken_ns as u64);
        let (_, mut from, to, _) = self.shard().range();
        while let Some((rows, next)) = read_part(&*self.state, &from, &to).expect("reads") {
            writer.take(BackupPart {
                point: None,
                group: 1,
                rows,
            });
            from = next;
        }
        writer.take(BackupPart::default());
        assert!(writer.is_full() && writer.is_whole());
        archive
            .create(&writer.pack(archive).expect("packs"))
            .await
            .expect("stores");
        archive
            .create(&writer.complete(archive).expect("packs").0)
            .await
            .expect("stores");
    }
}

async fn open(store: &Arc<Fake>, key: Option<&str>) -> Result<(Archive, Option<End>), Problem> {
    let is_new = store.objects().map_or(true, |objects| objects.is_empty());
    let (archive, _, end) = Archive::open(store.clone(), CLUSTER, key.map(key_of), is_new).await?;
    Ok((archive, end))
}

fn key_of(secret: &str) -> Key {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), secret).expect("writes");
    Key::read(file.path()).expect("is a key")
}

/// How many workflows there are in the cluster that is restored to a time.
async fn restored(archive: &Archive, at_ns: Option<i64>) -> Result<usize, Problem> {
    let point = archive.restore_point(at_ns).await?;
    let (log, state) = (MemoryLog::default(), Arc::<MemoryState>::default());
    replay(
        archive,
        &point,
        FirstNode {
            node: 9,
            log: &log,
            state: state.clone(),
        },
    )
    .await?;
    state.crash();
    let shard = Shard::new(1, state);
    let applied = mainstay_consensus::applied_index(shard.applied()?.expect("is there"))?;
    let mut count = 0;
    shard.list("n", ListSpace::Open, None, &mut |_| {
        count += 1;
        true
    })?;
    assert_eq!(applied, Some(count as u64), "it goes on behind what it has");
    Ok(count)
}

#[tokio::test]
async fn every_restore_point_is_recovered_from_copy_and_log() {
    for secret in [None, Some("k".repeat(32))] {
        let (store, mut old) = (Arc::<Fake>::default(), Old::new());
        let (archive, end) = open(&store, secret.as_deref()).await.expect("opens");
        assert_eq!(end, None);
        old.grow(10);
        let mut end = old.begin(&archive, 0, 100).await;
        for (upto, taken_ns) in [(12, 200), (15, 300)] {
            old.grow(upto);
            end = old.deliver(&archive, &end, taken_ns).await;
        }
        // A copy that is made while the log goes on has some of the next part.
        let before = end.clone();
        old.grow(17);
        old.copy(&archive, &before, 350).await;
        old.grow(20);
        old.deliver(&archive, &before, 400).await;

        for (at_ns, count) in [
            (100, 10),
            (199, 10),
            (200, 12),
            (301, 15),
            (349, 15),
            (350, 17),
            (400, 20),
            (9_000, 20),
        ] {
            assert_eq!(
                restored(&archive, Some(at_ns)).await.expect("restores"),
                count,
                "at {at_ns}"
            );
        }
        assert_eq!(restored(&archive, None).await.expect("restores"), 20);
        assert!(matches!(
            archive.restore_point(Some(99)).await,
            Err(Problem::TooEarly { first_ns: 100 })
        ));
        let verified = archive.verify().await.expect("is whole");
        assert_eq!(
            verified.spans,
            [Span {
                from_ns: 100,
                to_ns: 400
            }]
        );
        assert_eq!(
            (verified.copies, verified.parts, verified.is_opened),
            (2, 4, true)
        );

        // Whoever opens it next goes on there.
        let (again, end) = open(&store, secret.as_deref()).await.expect("opens");
        old.grow(21);
        old.deliver(&again, &end.expect("has an end"), 500).await;
        assert_eq!(restored(&archive, None).await.expect("restores"), 21);

        let expired = archive.expire(360, 1_000).await.expect("expires");
        assert_eq!((expired.copies, expired.first_ns), (1, Some(350)));
        assert_eq!(restored(&archive, Some(400)).await.expect("restores"), 20);
        assert_eq!(
            archive.verify().await.expect("is whole").spans,
            [Span {
                from_ns: 350,
                to_ns: 500
            }]
        );
        assert_eq!(
            archive.expire(9_000, 9_000).await.expect("expires").copies,
            0,
            "one copy stays"
        );
    }
}

/// All rows of a state, as they are after a crash.
fn durable_rows(state: &MemoryState) -> Vec<(Vec<u8>, Vec<u8>)> {
    state.crash();
    let mut rows = Vec::new();
    let scanned =
        mainstay_storage::StateView::scan(state, &[], &[u8::MAX; 4], &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            true
        });
    scanned.expect("reads");
    rows
}

#[tokio::test]
async fn a_restore_that_is_interrupted_at_any_object_resumes_to_the_same_rows() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    old.grow(10);
    let (upload, mut end) = archive
        .pack(End::begin(CLUSTER, 0, [(1, 10)]), 100, true, 2)
        .expect("packs");
    archive.create(&upload).await.expect("stores");
    // A copy of two objects.
    let mut writer = CopyWriter::new(&old.point(100), &end, 1);
    let (_, from, to, _) = old.shard().range();
    old.state.flush().expect("flushes");
    let all = durable_rows(&old.state);
    let middle = &all[all.len() / 2].0;
    for (from, to) in [(&from, middle), (middle, &to)] {
        let (rows, _) = read_part(&*old.state, from, to)
            .expect("reads")
            .expect("has some");
        writer.take(BackupPart {
            point: None,
            group: 1,
            rows,
        });
        archive
            .create(&writer.pack(&archive).expect("packs"))
            .await
            .expect("stores");
    }
    writer.take(BackupPart::default());
    archive
        .create(&writer.complete(&archive).expect("packs").0)
        .await
        .expect("stores");
    for (upto, taken_ns) in [(12, 200), (15, 300), (19, 400)] {
        old.grow(upto);
        end = old.deliver(&archive, &end, taken_ns).await;
    }
    let point = archive.restore_point(None).await.expect("has one");
    let earlier = archive.restore_point(Some(200)).await.expect("has one");
    let restore = async |state: &Arc<MemoryState>, withheld: &str| {
        *store.withheld.lock().expect("nobody panicked") = withheld.into();
        store.read.lock().expect("nobody panicked").clear();
        let first = FirstNode {
            node: 9,
            log: &MemoryLog::default(),
            state: state.clone(),
        };
        let commands = replay(&archive, &point, first).await;
        (
            commands,
            store.read.lock().expect("nobody panicked").clone(),
        )
    };
    let whole = Arc::<MemoryState>::default();
    let (commands, objects) = restore(&whole, "").await;
    assert_eq!(
        (commands.expect("restores"), objects.len()),
        (9, 6),
        "{objects:?}"
    );
    assert!(
        Progress::toward(&point, &*whole).is_none(),
        "a finished restore leaves no record"
    );

    for (at, withheld) in objects.iter().enumerate().skip(1) {
        let state = Arc::<MemoryState>::default();
        assert!(
            restore(&state, withheld)
                .await
                .0
                .is_err_and(|problem| problem.is_interruption())
        );
        state.crash();
        assert!(Progress::toward(&point, &*state).is_some(), "{withheld}");
        assert_eq!(
            Progress::toward(&earlier, &*state).is_some(),
            at < 5,
            "commands cannot be taken back"
        );
        let mut other = point.clone();
        other.copy.name.push('x');
        assert!(
            Progress::toward(&other, &*state).is_none(),
            "it is of another full copy"
        );

        let (commands, again) = restore(&state, "").await;
        assert_eq!(commands.expect("resumes"), 9);
        // The last part of the log that it has is read again, for its checksum.
        assert_eq!(again, objects[if at > 2 { at - 1 } else { at }..]);
        assert_eq!(durable_rows(&state), durable_rows(&whole), "{withheld}");
    }
}

#[tokio::test]
async fn a_gap_is_reported_and_never_crossed() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    old.grow(3);
    let end = old.begin(&archive, 0, 100).await;
    old.grow(5);
    let end = old.deliver(&archive, &end, 200).await;
    old.grow(9);
    // This one was killed before its copy was complete.
    let (upload, lost) = archive
        .pack(End::begin(CLUSTER, end.number, [(1, 9)]), 300, true, 2)
        .expect("packs");
    assert!(archive.create(&upload).await.expect("stores"));
    old.grow(11);
    let lost = old.deliver(&archive, &lost, 350).await;
    old.grow(12);
    old.begin(&archive, lost.number, 400).await;
    let spans = archive.verify().await.expect("is whole").spans;
    assert_eq!(
        spans,
        [
            Span {
                from_ns: 100,
                to_ns: 200
            },
            Span {
                from_ns: 400,
                to_ns: 400
            }
        ]
    );
    for at_ns in [201, 300, 360, 399] {
        let gap = archive.restore_point(Some(at_ns)).await;
        assert!(
            matches!(
                gap,
                Err(Problem::Gap {
                    from_ns: 200,
                    to_ns: Some(400)
                })
            ),
            "at {at_ns}: {gap:?}"
        );
    }
    assert_eq!(restored(&archive, Some(200)).await.expect("restores"), 5);
    assert_eq!(restored(&archive, Some(400)).await.expect("restores"), 12);
}

#[tokio::test]
async fn of_two_writers_one_succeeds() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    old.grow(3);
    let end = old.begin(&archive, 0, 100).await;
    let other = end.clone();
    old.grow(4);
    old.deliver(&archive, &end, 200).await;
    let (upload, _) = archive.pack(other.next(), 201, true, 2).expect("packs");
    assert!(!archive.create(&upload).await.expect("answers"));
    assert_eq!(restored(&archive, None).await.expect("restores"), 4);
}

#[tokio::test]
async fn faulty_object_stores_are_detected() {
    let store = Arc::<Fake>::default();
    store.replaces.store(true, Ordering::Relaxed);
    assert!(matches!(
        open(&store, None).await,
        Err(Problem::Replaces(_))
    ));
    assert!(
        store.objects().expect("is there").is_empty(),
        "nothing stays"
    );
    store.replaces.store(false, Ordering::Relaxed);
    let (archive, _) = open(&store, None).await.expect("opens");
    let (upload, _) = archive
        .pack(End::begin(CLUSTER, 0, [(1, 9)]), 300, true, 2)
        .expect("packs");
    store.loses.store(true, Ordering::Relaxed);
    assert!(matches!(
        archive.create(&upload).await,
        Err(Problem::Lost(_))
    ));
    store.loses.store(false, Ordering::Relaxed);
    store.is_away.store(true, Ordering::Relaxed);
    assert!(
        archive
            .create(&upload)
            .await
            .is_err_and(|problem| problem.to_string().contains("it is away"))
    );
    store.is_away.store(false, Ordering::Relaxed);
    let mounted = std::mem::take(&mut *store.objects().expect("is there"));
    assert!(matches!(
        archive.create(&upload).await,
        Err(Problem::NoArchive(_))
    ));
    assert!(
        store.objects().expect("is there").is_empty(),
        "nothing is written where a share was"
    );
    *store.objects().expect("is there") = mounted;
    assert!(archive.create(&upload).await.expect("is there again"));

    let other = Arc::<Fake>::default();
    other
        .objects()
        .expect("is there")
        .insert("notes".into(), Bytes::new());
    assert!(matches!(
        Archive::open(other.clone(), CLUSTER, None, true).await,
        Err(Problem::OtherFiles(_))
    ));
    assert!(matches!(
        Archive::open(other.clone(), CLUSTER, None, false).await,
        Err(Problem::NoArchive(_))
    ));
    assert!(matches!(
        Archive::find(other.clone(), None, None).await,
        Err(Problem::NoArchive(_))
    ));
    assert_eq!(
        other.objects().expect("is there").len(),
        1,
        "nothing was written"
    );
}

#[tokio::test]
async fn a_lost_marker_is_written_again_only_beside_what_can_be_restored() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    let lose = |name: &str| {
        store
            .objects()
            .expect("is there")
            .remove(name)
            .expect("was there")
    };
    old.grow(3);
    let end = old.begin(&archive, 0, 100).await;
    lose(MARK);
    open(&store, None).await.expect("goes on");
    lose(MARK);
    old.grow(5);
    let end = old.deliver(&archive, &end, 200).await;
    lose(MARK);
    lose("old/log/000000/000000001");
    let (upload, _) = archive.pack(end.next(), 300, true, 2).expect("packs");
    assert!(matches!(
        archive.create(&upload).await,
        Err(Problem::NoArchive(_))
    ));
    assert!(matches!(
        open(&store, None).await,
        Err(Problem::NoArchive(_))
    ));
}

#[tokio::test]
async fn an_archive_that_has_only_begun_asks_for_no_cluster() {
    let store = Arc::<Fake>::default();
    open(&store, None).await.expect("opens");
    assert!(matches!(
        Archive::find(store, None, None).await,
        Err(Problem::NoCopy(_))
    ));
}

#[tokio::test]
async fn damage_and_wrong_keys_are_named() {
    let (store, mut old, secret) = (Arc::<Fake>::default(), Old::new(), "k".repeat(32));
    let (archive, _) = open(&store, Some(&secret)).await.expect("opens");
    old.grow(3);
    let end = old.begin(&archive, 0, 100).await;
    old.grow(5);
    old.deliver(&archive, &end, 200).await;
    assert!(matches!(
        open(&store, None).await,
        Err(Problem::NeedsKey { .. })
    ));
    assert!(matches!(
        open(&store, Some(&"x".repeat(32))).await,
        Err(Problem::OtherKey { .. })
    ));
    let without = Archive::find(store.clone(), None, None)
        .await
        .expect("is one");
    assert!(!without.verify().await.expect("has its checksums").is_opened);
    assert!(matches!(
        without.restore_point(None).await,
        Err(Problem::NeedsKey { .. })
    ));

    let names: Vec<String> = store
        .objects()
        .expect("is there")
        .keys()
        .filter(|name| name.starts_with(CLUSTER))
        .cloned()
        .collect();
    assert_eq!(names.len(), 4);
    for name in names {
        let content = store
            .objects()
            .expect("is there")
            .remove(&name)
            .expect("is there");
        // That a copy was completed, or that the log went on, nobody else knows.
        if !name.ends_with("complete") && !name.ends_with('2') {
            let missing = archive.verify().await;
            assert!(
                matches!(missing, Err(Problem::Damaged { .. })),
                "{name}: {missing:?}"
            );
        }
        for place in [5, 40, content.len() / 2, content.len() - 1] {
            let mut changed = content.to_vec();
            changed[place] ^= 1;
            store
                .objects()
                .expect("is there")
                .insert(name.clone(), changed.into());
            let damaged = archive.verify().await;
            assert!(
                matches!(damaged, Err(Problem::Damaged { .. })),
                "{name} at {place}: {damaged:?}"
            );
        }
        store.objects().expect("is there").insert(name, content);
    }
    archive.verify().await.expect("is whole again");
}

/// Compares the full copies of an archive with each other.
async fn compared(archive: &Archive) -> Result<ReplayStats, Problem> {
    let stretches = archive.copy_pairs().await?;
    let mut told = ReplayStats::default();
    let done = archive
        .compare(&stretches, Arc::<MemoryState>::default(), async |now| {
            told = now
        })
        .await?;
    assert_eq!(
        (told.commands, told.rows),
        (done.commands, done.rows),
        "whoever waits hears of it"
    );
    Ok(done)
}

#[tokio::test]
async fn each_full_copy_proves_the_one_before() {
    let (store, mut old, secret) = (Arc::<Fake>::default(), Old::new(), "k".repeat(32));
    let (archive, _) = open(&store, Some(&secret)).await.expect("opens");
    old.grow(10);
    let mut end = old.begin(&archive, 0, 100).await;
    assert!(
        archive.copy_pairs().await.expect("reads").is_empty(),
        "one copy proves nothing"
    );
    for upto in [15, 30] {
        old.grow(upto);
        end = old.deliver(&archive, &end, 100 * upto as i64).await;
        // It has some of the next part.
        old.grow(upto + 2);
        old.copy(&archive, &end, 100 * upto as i64 + 10).await;
        old.grow(upto + 4);
        end = old.deliver(&archive, &end, 100 * upto as i64 + 20).await;
    }
    let done = compared(&archive).await.expect("is right");
    assert_eq!((done.copies, done.commands), (2, 22));
    assert!(done.rows > 22);

    // The log has not reached this one.
    old.grow(40);
    old.copy(&archive, &end, 4_000).await;
    assert_eq!(compared(&archive).await.expect("is right").copies, 2);
    // It never will, since another log begins.
    old.grow(50);
    let end = old.begin(&archive, end.number, 5_000).await;
    assert_eq!(compared(&archive).await.expect("is right").copies, 2);
    old.grow(55);
    let end = old.deliver(&archive, &end, 5_500).await;
    old.copy(&archive, &end, 5_600).await;
    let done = compared(&archive).await.expect("is right");
    assert_eq!((done.copies, done.commands), (3, 27));
    let without = Archive::find(store, None, None).await.expect("is one");
    assert!(matches!(
        without.copy_pairs().await,
        Err(Problem::NeedsKey { .. })
    ));
}

#[tokio::test]
async fn a_command_that_is_not_the_one_that_was_applied_is_found() {
    for (how, command) in [
        ("is missing", None),
        ("a run", Some(Old::entry(13, "somebody"))),
        ("a command cannot be applied", Some("?".into())),
    ] {
        let (store, mut old) = (Arc::<Fake>::default(), Old::new());
        let (archive, _) = open(&store, None).await.expect("opens");
        old.grow(10);
        let end = old.begin(&archive, 0, 100).await;
        old.grow(20);
        let mut batch = StateBatch::new();
        match command {
            Some(command) => batch.put(13_u64.to_be_bytes(), command),
            None => batch.delete(13_u64.to_be_bytes()),
        }
        old.log.write(batch).expect("writes");
        let end = old.deliver(&archive, &end, 200).await;
        old.copy(&archive, &end, 300).await;
        archive.verify().await.expect("its checksums are right");
        let sentence = compared(&archive)
            .await
            .expect_err("it is another one")
            .to_string();
        assert!(
            sentence.contains("in shard 1, ") && sentence.contains(how),
            "{sentence}"
        );
        assert!(
            !sentence.contains("w13") && !sentence.contains("somebody"),
            "it tells nothing of what rows hold: {sentence}"
        );
    }
}

#[tokio::test]
async fn of_two_concurrent_releases_the_second_sees_the_first() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, Some(&"k".repeat(32))).await.expect("opens");
    old.grow(2);
    let end = old.begin(&archive, 0, 10).await;
    let last = archive.restore_point(None).await.expect("has one").newest;
    let without_key = Archive::find(store.clone(), None, None)
        .await
        .expect("is there");
    let look = async |own| {
        without_key
            .check_split_brain(own, last)
            .await
            .expect("reads")
    };
    let (of_one, of_two) = (look("one").await, look("two").await);
    assert_eq!((of_one.known.len(), of_two.known.len()), (0, 0));
    assert!(
        without_key
            .note_release("one", &of_one)
            .await
            .expect("stores")
    );
    assert!(
        !without_key
            .note_release("two", &of_two)
            .await
            .expect("answers")
    );
    assert!(
        without_key
            .note_release("one", &look("one").await)
            .await
            .expect("answers"),
        "it can be repeated"
    );
    assert_eq!(
        look("two").await.known,
        [ConflictingCluster {
            cluster: "one".into(),
            worked_ns: None
        }]
    );
    old.grow(3);
    old.deliver(&archive, &end, 20).await;
    assert_eq!(
        look("one").await.known,
        [ConflictingCluster {
            cluster: CLUSTER.into(),
            worked_ns: Some(20)
        }]
    );
    archive.expire(i64::MAX, 30).await.expect("removes");
    assert_eq!(look("two").await.known.len(), 2, "notes do not expire");
}

#[tokio::test]
async fn restore_points_continue_after_a_clock_that_was_a_day_ahead() {
    const DAY: i64 = 86_400_000_000_000;
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    old.grow(1);
    let mut end = old.begin(&archive, 0, 10).await;
    for (count, taken_ns) in [(2, 20), (3, DAY), (4, 40)] {
        old.grow(count);
        end = old.deliver(&archive, &end, taken_ns).await;
        assert_eq!(
            restored(&archive, None).await.expect("restores"),
            count as usize
        );
    }
    old.grow(5);
    old.copy(&archive, &end, 50).await;
    old.grow(6);
    old.deliver(&archive, &end, 60).await;
    assert_eq!(restored(&archive, None).await.expect("restores"), 6);
    assert_eq!(restored(&archive, Some(25)).await.expect("restores"), 2);
}

#[tokio::test]
async fn a_copy_in_progress_does_not_expire() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    old.grow(1);
    let end = old.begin(&archive, 0, 10).await;
    old.grow(2);
    let end = old.deliver(&archive, &end, 20).await;
    old.copy(&archive, &end, 2_000_000_000).await;
    let last = store
        .objects()
        .expect("is there")
        .keys()
        .rfind(|name| name.ends_with("complete"))
        .cloned();
    let last = last.expect("is written last");
    let complete = store
        .objects()
        .expect("is there")
        .remove(&last)
        .expect("is there");
    archive
        .expire(i64::MAX, 3_000_000_000)
        .await
        .expect("removes");
    store.objects().expect("is there").insert(last, complete);
    assert_eq!(archive.verify().await.expect("is whole").copies, 2);
}

#[tokio::test]
async fn an_archive_of_a_later_release_is_refused_and_left_alone() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    old.grow(1);
    let end = old.begin(&archive, 0, 10).await;
    archive
        .create(
            &archive
                .pack(end.next(), 20, true, u32::MAX)
                .expect("packs")
                .0,
        )
        .await
        .expect("stores");
    let before = store.objects().expect("is there").clone();
    assert!(matches!(
        restored(&archive, None).await,
        Err(Problem::TooNew { .. })
    ));
    assert!(matches!(
        archive.verify().await,
        Err(Problem::TooNew { .. })
    ));
    assert!(matches!(
        open(&store, None).await,
        Err(Problem::TooNew { .. })
    ));
    assert_eq!(*store.objects().expect("is there"), before);
}

#[tokio::test]
async fn a_copy_that_is_ahead_of_the_log_goes_on_behind_its_own_entries() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    old.grow(10);
    let begun = old.begin(&archive, 0, 100).await;
    old.grow(12);
    // This restore point still waited for the store when the copy was asked for.
    old.deliver(&archive, &begun, 200).await;
    old.grow(17);
    old.copy(&archive, &begun, 300).await;
    for (at_ns, count) in [(Some(299), 12), (Some(300), 17), (None, 17)] {
        assert_eq!(
            restored(&archive, at_ns).await.expect("restores"),
            count,
            "at {at_ns:?}"
        );
    }
}

#[tokio::test]
async fn no_time_is_promised_between_a_broken_log_and_its_last_copy() {
    let (store, mut old) = (Arc::<Fake>::default(), Old::new());
    let (archive, _) = open(&store, None).await.expect("opens");
    old.grow(10);
    let begun = old.begin(&archive, 0, 100).await;
    old.grow(12);
    let end = old.deliver(&archive, &begun, 200).await;
    old.grow(17);
    old.copy(&archive, &end, 300).await;
    old.grow(20);
    old.begin(&archive, end.number, 400).await;
    let spans =
        [(100, 200), (300, 300), (400, 400)].map(|(from_ns, to_ns)| Span { from_ns, to_ns });
    assert_eq!(archive.verify().await.expect("is whole").spans, spans);
    assert!(matches!(
        archive.restore_point(Some(250)).await,
        Err(Problem::Gap {
            from_ns: 200,
            to_ns: Some(300)
        })
    ));
    assert_eq!(restored(&archive, Some(300)).await.expect("restores"), 17);
}

#[test]
fn archived_positions_only_rise() {
    let add = |upto: u64, indexes: &[u64]| {
        let log = MemoryState::default();
        let mut batch = StateBatch::new();
        for index in indexes {
            batch.put(index.to_be_bytes().to_vec(), "command");
        }
        log.write(batch).expect("writes");
        let commands = read_part(&log, &[0], &[1])
            .expect("reads")
            .map(|(commands, _)| commands);
        End::begin(CLUSTER, 0, [(1, 5)]).add(1, upto, commands.unwrap_or_default())
    };
    assert!(add(8, &[6, 8]).is_ok() && add(5, &[]).is_ok());
    for refused in [add(4, &[]), add(8, &[5, 6]), add(8, &[6, 9])] {
        assert!(
            matches!(refused, Err(Problem::Incomplete(_))),
            "{refused:?}"
        );
    }
}
