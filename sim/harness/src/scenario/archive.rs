//! A cluster that archives itself while clients work and things break, to a store that fails as well. In the end the archive must be whole, each of
//! its full copies must be what the log makes of the one before, and whatever moment is drawn must be a state in which the whole cluster could have
//! been. One of them becomes a new cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_api::admin::PutArchiveRequest;
use mainstay_api::record::ArchiveRecord;
use mainstay_backup::Problem;
use mainstay_backup::archive::{Archive, Listed, Moment, Store, StoreError, replay};
use mainstay_node::FirstNode;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{Placement, Shard};
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use mainstay_storage::{MemoryLog, MemoryState, StateStore};

use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::fault::Kind;
use crate::mutant::Mutant;
use crate::oracle::state_follows_history;
use crate::shape::Shape;
use crate::violation::{Invariant, hold, violated};

const ADDRESS: &str = "sim://archive";
/// Moments that are looked at, beside the one that becomes a new cluster.
const LOOKED_AT: usize = 3;

/// A store that all nodes reach, whatever the network does.
#[derive(Default)]
pub struct Bucket {
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// Whether nothing fails any more.
    is_calm: AtomicBool,
    /// With [`Mutant::CompleteBeforeObjects`]: sizes of parts of copies that are taken to be there, and are not.
    believed: Option<Mutex<BTreeMap<String, u64>>>,
}

/// What becomes of a call.
enum Fate {
    Works,
    /// Nothing happens, and the caller is told so.
    Fails,
    /// The caller is told that it worked, and nothing happened.
    Lies,
    /// It worked, and the caller is told that it failed.
    AnswerIsLost,
}

impl Bucket {
    pub fn new(mutant: Option<Mutant>) -> Self {
        Self { believed: (mutant == Some(Mutant::CompleteBeforeObjects)).then(Mutex::default), ..Self::default() }
    }

    fn believed(&self) -> Option<MutexGuard<'_, BTreeMap<String, u64>>> {
        self.believed.as_ref().map(|sizes| sizes.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn fate(&self) -> Fate {
        if self.is_calm.load(Ordering::Relaxed) {
            return Fate::Works;
        }
        SimRuntime::sleep(Duration::from_millis(draw(1..40))).await;
        match draw(0..30) {
            0 | 1 => Fate::Fails,
            2 => Fate::Lies,
            3 => Fate::AnswerIsLost,
            _ => Fate::Works,
        }
    }

    /// What a call that changes nothing answers.
    async fn look<T>(&self, at: impl FnOnce(&BTreeMap<String, Bytes>) -> T) -> Result<T, StoreError> {
        match self.fate().await {
            Fate::Fails | Fate::AnswerIsLost => Err(away()),
            Fate::Works | Fate::Lies => Ok(at(&self.objects())),
        }
    }
}

fn away() -> StoreError {
    StoreError::Failed("it is away".into())
}

impl Store for Bucket {
    fn address(&self) -> &str {
        ADDRESS
    }

    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let fate = self.fate().await;
            let mut objects = self.objects();
            if let Some(mut sizes) = self.believed().filter(|_| name.contains("/copies/")) {
                sizes.insert(name.into(), content.len() as u64);
            }
            let exists = objects.contains_key(name);
            if !exists && matches!(fate, Fate::Works | Fate::AnswerIsLost) {
                objects.insert(name.into(), content);
            }
            match fate {
                Fate::Fails | Fate::AnswerIsLost => Err(away()),
                // What is there is never said to have been replaced.
                Fate::Works | Fate::Lies if exists => Err(StoreError::Exists),
                Fate::Works | Fate::Lies => Ok(()),
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        Box::pin(self.look(|objects| objects.get(name).cloned()))
    }

    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<u64>, StoreError>> {
        let believed = self.believed().and_then(|sizes| sizes.get(name).copied());
        Box::pin(self.look(move |objects| objects.get(name).map(|content| content.len() as u64).or(believed)))
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<Listed>, StoreError>> {
        Box::pin(self.look(move |objects| {
            let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
            let mut found = BTreeMap::new();
            for (name, content) in objects {
                let Some(rest) = name.strip_prefix(&prefix) else { continue };
                match rest.split_once('/') {
                    Some((inner, _)) => found.insert(format!("{prefix}{inner}"), None),
                    None => found.insert(name.clone(), Some(content.len() as u64)),
                };
            }
            found.into_iter().map(|(name, bytes)| Listed { name, bytes }).collect()
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            match self.fate().await {
                Fate::Fails => return Err(away()),
                Fate::Lies => return Ok(()),
                Fate::Works | Fate::AnswerIsLost => drop(self.objects().remove(name)),
            }
            Ok(())
        })
    }
}

/// An operator has the cluster archive itself.
pub async fn begin(operator: Client) {
    let archive = Some(ArchiveRecord { address: ADDRESS.into(), ..ArchiveRecord::default() });
    // If the first answer was lost, the next one says that it does so already.
    let _begun = insist!(operator.admin, CALL_TIMEOUT, put_archive, PutArchiveRequest { archive: archive.clone() });
}

/// Nothing fails any more when the archive is looked at.
fn right<T>(found: Result<T, Problem>) -> T {
    found.unwrap_or_else(|problem| violated(Invariant::ReplicasAgree, format!("in the archive: {problem}")))
}

/// Looks at all of the archive, and draws a moment of it. None if the cluster never came to a full copy.
pub async fn examine(bucket: &Arc<Bucket>, shape: &Shape) -> Option<(Archive, Moment)> {
    bucket.is_calm.store(true, Ordering::Relaxed);
    let archive = Archive::find(Arc::<Bucket>::clone(bucket), None, None).await.ok()?;
    let whole = right(archive.verify().await);
    // A node of a cluster may have been sent the state in place of the log, and the log gives way on a full disk.
    let may_have_gaps = shape.clocks.len() > 1 || shape.faults.iter().any(|fault| matches!(fault.kind, Kind::FullDisk));
    let unbroken_since = right(archive.end().await).map_or(1, |end| end.unbroken_since);
    hold(may_have_gaps || unbroken_since == 1, Invariant::NothingForgotten, || {
        format!("the archive has a gap before part {unbroken_since}")
    });
    let stretches = right(archive.stretches().await);
    let compared = right(archive.compare(&stretches, Arc::<MemoryState>::default(), async |_| ()).await);
    trace::event(format!("the archive has {} copies and {} parts; {compared:?}", whole.copies, whole.parts));
    let mut drawn = None;
    for _ in 0..=LOOKED_AT {
        let span = whole.spans.get(draw(0..whole.spans.len().max(1) as u64) as usize)?;
        let at_ns = span.from_ns + draw(0..(span.to_ns - span.from_ns) as u64 + 1) as i64;
        let moment = right(archive.moment(Some(at_ns)).await);
        let (log, state): (_, Arc<dyn StateStore>) = (MemoryLog::default(), Arc::<MemoryState>::default());
        let first = FirstNode { node: 1, log: &log, state: Arc::clone(&state) };
        right(replay(&archive, &moment, first).await);
        let splits = Shard::new(0, Arc::clone(&state)).splits().expect("the splits can be read");
        state_follows_history::check_moment(&state, &Placement::of(shape.shards, &splits));
        drawn = Some(moment);
    }
    Some((archive, drawn?))
}
