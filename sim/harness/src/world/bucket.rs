//! A simulated object store that fails requests, has outages, loses responses, acknowledges writes that it did
//! not make, and makes writes long after their callers gave up.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_backup::archive::{ListEntry, MARK, Store, StoreError};
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{NodeId, SimRuntime, draw, draw_span, marks, trace};

use crate::mutants::Mutant;

pub const ADDRESS: &str = "sim://archive";

/// A store that all nodes reach, whatever the network does.
#[derive(Default)]
pub struct Bucket {
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// Every object that was ever created, also if it was deleted since.
    created: Mutex<BTreeMap<String, Bytes>>,
    /// Their names, the oldest first.
    order: Mutex<Vec<String>>,
    /// Whether it fails a third as often, for callers that retry many requests as a whole.
    is_steady: bool,
    /// The last write of each name that may still arrive: its caller waits, has died, or was told of a failure.
    in_flight: Mutex<BTreeMap<String, Bytes>>,
    /// The end of the last outage.
    fails_until: Mutex<Duration>,
    /// Whether nothing fails any more.
    is_calm: AtomicBool,
    /// Whether its objects were copied from another store.
    is_replica: bool,
    /// When a request found that no promotion had closed the archive, in order.
    found_open: Mutex<Vec<Duration>>,
    /// The longest time that the answer to such a request is on its way.
    answer_delay_max: Mutex<Duration>,
    /// What the primary's machines see of it, and the machine of the standby, which always sees all. None: it is always mounted.
    mount: Mutex<Option<(Mount, NodeId)>>,
    /// With [`Mutant::CompleteBeforeObjects`]: sizes of parts of copies that are taken to be there, and are not.
    phantom_sizes: Option<Mutex<BTreeMap<String, u64>>>,
}

/// The state of a network share. In the place of one that is not mounted there is an empty directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mount {
    /// It goes away just before the next request for the object `closed`.
    AboutToGo,
    Gone,
    /// It is back just after the next such request.
    AboutToReturn,
    Mounted,
}

/// What becomes of a call.
enum Outcome {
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
        Self {
            phantom_sizes: (mutant == Some(Mutant::CompleteBeforeObjects)).then(Mutex::default),
            ..Self::default()
        }
    }

    /// For archived histories.
    pub fn steady() -> Self {
        Self {
            is_steady: true,
            ..Self::default()
        }
    }

    /// A store without faults that has these objects.
    pub fn calm(objects: BTreeMap<String, Bytes>) -> Self {
        Self {
            objects: Mutex::new(objects),
            is_calm: AtomicBool::new(true),
            is_replica: true,
            ..Self::default()
        }
    }

    /// Its objects now.
    pub fn content(&self) -> BTreeMap<String, Bytes> {
        self.objects().clone()
    }

    /// A copy without faults.
    pub fn copy(&self) -> Self {
        Self::calm(self.content())
    }

    /// The same, as if nothing had expired.
    pub fn unexpired(&self) -> Self {
        Self::calm(lock(&self.created).clone())
    }

    pub fn stop_failing(&self) {
        self.is_calm.store(true, Ordering::Relaxed);
    }

    pub fn resume_failing(&self) {
        self.is_calm.store(false, Ordering::Relaxed);
    }

    /// An outage: every request fails for so long.
    pub fn fail_for(&self, lasts: Duration) {
        let mut until = lock(&self.fails_until);
        *until = (*until).max(trace::now() + lasts);
    }

    /// From now on, the answer that the archive is not closed takes up to so long.
    pub fn delay_answers(&self, most: Duration) {
        *lock(&self.answer_delay_max) = most;
    }

    /// The last time up to this one at which a request found that no promotion had closed the archive.
    pub fn last_found_open(&self, until: Duration) -> Option<Duration> {
        let found_open = lock(&self.found_open);
        let count = found_open.partition_point(|at| *at <= until);
        found_open[..count].last().copied()
    }

    /// From now on all machines but the caller's see it as a network share in this state.
    pub fn set_mount(&self, mount: Mount) {
        *lock(&self.mount) = Some((mount, marks::machine()));
    }

    /// How the caller's machine sees it.
    fn mount(&self) -> Mount {
        let of_others = lock(&self.mount).filter(|(_, exempt)| *exempt != marks::machine());
        of_others.map_or(Mount::Mounted, |(mount, _)| mount)
    }

    fn is_mounted(&self) -> bool {
        matches!(self.mount(), Mount::Mounted | Mount::AboutToGo)
    }

    fn change_mount(&self, from: Mount, to: Mount) {
        if self.mount() == from
            && let Some((mount, _)) = &mut *lock(&self.mount)
        {
            *mount = to;
        }
    }

    /// Answers the request by which a primary looks for a promotion.
    async fn read_closed(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        self.change_mount(Mount::AboutToGo, Mount::Gone);
        let content = self.look(|objects| objects.get(name).cloned()).await?;
        if content.is_none() && self.is_mounted() {
            lock(&self.found_open).push(trace::now());
        }
        self.change_mount(Mount::AboutToReturn, Mount::Mounted);

        let delay_max = *lock(&self.answer_delay_max);
        if content.is_none() && !delay_max.is_zero() {
            SimRuntime::sleep(draw_span(&(Duration::ZERO..delay_max))).await;
        }
        Ok(content)
    }

    /// The names of the parts of the log, in order.
    pub fn log_names(&self) -> Vec<String> {
        let mut names = lock(&self.order).clone();
        names.retain(|name| name.contains("/log/"));
        names
    }

    /// An object is lost, or its content is replaced.
    pub fn damage(&self, name: &str, content: Option<Bytes>) {
        match content {
            Some(content) => self.objects().insert(name.into(), content),
            None => self.objects().remove(name),
        };
    }

    /// For each part of a log that was ever created, a store without faults in which the log ends with that part.
    pub fn log_parts(&self) -> Vec<Self> {
        let parts = lock(&self.created)
            .clone()
            .into_iter()
            .filter(|(name, _)| name.contains("/log/"));
        parts
            .map(|part| Self::calm([(MARK.to_owned(), Bytes::new()), part].into()))
            .collect()
    }

    /// For each part of a log, a store without faults that has what was created up to that part.
    pub fn past_states(&self) -> impl Iterator<Item = Self> + use<> {
        let (order, created) = (lock(&self.order).clone(), lock(&self.created).clone());
        let ends = Vec::from_iter((0..order.len()).filter(|at| order[*at].contains("/log/")));
        ends.into_iter().map(move |end| {
            Self::calm(
                order[..=end]
                    .iter()
                    .map(|name| (name.clone(), created[name].clone()))
                    .collect(),
            )
        })
    }

    /// Creates an object, unless there is one of that name.
    fn insert(&self, name: &str, content: Bytes) {
        self.objects().entry(name.into()).or_insert_with(|| {
            lock(&self.created)
                .entry(name.into())
                .or_insert_with(|| content.clone());
            lock(&self.order).push(name.into());
            content
        });
    }

    fn phantom_sizes(&self) -> Option<MutexGuard<'_, BTreeMap<String, u64>>> {
        self.phantom_sizes.as_ref().map(lock)
    }

    fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        lock(&self.objects)
    }

    async fn outcome(&self) -> Outcome {
        if self.is_calm.load(Ordering::Relaxed) {
            return Outcome::Works;
        }
        SimRuntime::sleep(Duration::from_millis(draw(1..40))).await;
        if trace::now() < *lock(&self.fails_until) {
            return Outcome::Fails;
        }
        match draw(0..if self.is_steady { 90 } else { 30 }) {
            0 | 1 => Outcome::Fails,
            2 => Outcome::Lies,
            3 => Outcome::AnswerIsLost,
            _ => Outcome::Works,
        }
    }

    /// What a call that changes nothing answers.
    async fn look<T>(
        &self,
        at: impl FnOnce(&BTreeMap<String, Bytes>) -> T,
    ) -> Result<T, StoreError> {
        match self.outcome().await {
            Outcome::Fails | Outcome::AnswerIsLost => Err(away()),
            Outcome::Works | Outcome::Lies if !self.is_mounted() => Ok(at(&BTreeMap::new())),
            Outcome::Works | Outcome::Lies => Ok(at(&self.objects())),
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

    fn create<'a>(
        &'a self,
        name: &'a str,
        content: Bytes,
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            if !self.is_mounted() {
                return Err(away());
            }

            // A late write matters only if it arrives just before another writer's.
            let earlier = lock(&self.in_flight).insert(name.into(), content.clone());
            if let Some(earlier) = earlier.filter(|earlier| *earlier != content && draw(0..4) != 0)
            {
                self.insert(name, earlier);
            }
            let outcome = self.outcome().await;
            if !matches!(outcome, Outcome::Fails) {
                lock(&self.in_flight).remove(name);
            }
            if let Some(mut sizes) = self.phantom_sizes().filter(|_| name.contains("/copies/")) {
                sizes.insert(name.into(), content.len() as u64);
            }
            let exists = self.objects().contains_key(name);
            if matches!(outcome, Outcome::Works | Outcome::AnswerIsLost) {
                self.insert(name, content);
            }
            match outcome {
                Outcome::Fails | Outcome::AnswerIsLost => Err(away()),
                // What is there is never said to have been replaced.
                Outcome::Works | Outcome::Lies if exists => Err(StoreError::Exists),
                Outcome::Works | Outcome::Lies => Ok(()),
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>> {
        if name.ends_with("/closed") {
            return Box::pin(self.read_closed(name));
        }
        Box::pin(self.look(|objects| objects.get(name).cloned()))
    }

    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<u64>, StoreError>> {
        let phantom_sizes = self
            .phantom_sizes()
            .and_then(|sizes| sizes.get(name).copied());
        Box::pin(self.look(move |objects| {
            objects
                .get(name)
                .map(|content| content.len() as u64)
                .or(phantom_sizes)
        }))
    }

    fn identity<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<String>, StoreError>> {
        let store = if self.is_replica {
            "replica"
        } else {
            "original"
        };
        Box::pin(self.look(move |objects| {
            objects
                .contains_key(name)
                .then(|| format!("{store} {name}"))
        }))
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<ListEntry>, StoreError>> {
        Box::pin(self.look(move |objects| {
            let prefix = if folder.is_empty() {
                String::new()
            } else {
                format!("{folder}/")
            };
            let mut found = BTreeMap::new();
            for (name, content) in objects {
                let Some(rest) = name.strip_prefix(&prefix) else {
                    continue;
                };
                match rest.split_once('/') {
                    Some((inner, _)) => found.insert(format!("{prefix}{inner}"), None),
                    None => found.insert(name.clone(), Some(content.len() as u64)),
                };
            }
            found
                .into_iter()
                .map(|(name, bytes)| ListEntry { name, bytes })
                .collect()
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            match self.outcome().await {
                Outcome::Fails => return Err(away()),
                Outcome::Lies => return Ok(()),
                Outcome::Works | Outcome::AnswerIsLost => drop(self.objects().remove(name)),
            }
            Ok(())
        })
    }
}
