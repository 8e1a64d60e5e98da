//! One seed: a data directory is opened, used and crashed several times.

use std::path::Path;

use mainstay_base::Prng;
use mainstay_power_loss::{Image, Writeback, disk};
use mainstay_storage::{LogStore, StateStore, StateView, StorageError};
use mainstay_storage_rocksdb::{Pair, Place, RocksLog, open_for_reading};

use crate::model::{self, Model, POSITION, Rows};
use crate::workload::Workload;

/// The last line of a trace.
pub const PASSED: &str = "passed";
/// The line of a run that ends early.
pub const REFUSED: &str = "refused for a hole in a MANIFEST";
const CRASHES: u32 = 10;
/// About as many calls change files when both stores are opened.
const CALLS_OF_OPEN: u64 = 70;
/// Or when one is flushed and compacted.
const CALLS_OF_STEP: u64 = 16;

/// Why the stores are not used any further.
#[derive(Debug, PartialEq, Eq)]
enum Stop {
    /// The machine crashed before an operation returned.
    Crashed,
    /// See [`Run::attempt_to_open`].
    Refused,
}

/// Runs an operation. None may fail, since a crash is the only fault.
fn attempt<T>(name: &str, operation: impl FnOnce() -> Result<T, StorageError>) -> Result<T, Stop> {
    println!("{name}");
    outcome(name, operation())
}

fn outcome<T>(name: &str, result: Result<T, StorageError>) -> Result<T, Stop> {
    let result = result.unwrap_or_else(|error| panic!("{name}: {error}"));
    if disk::has_crashed() {
        println!("interrupted {name}");
        return Err(Stop::Crashed);
    }
    Ok(result)
}

struct Run {
    workload: Workload,
    model: Model,
    writeback: Writeback,
    /// Whether a start was completed, and has written the note that guards the log.
    has_started: bool,
    /// The files in which the last crash left holes.
    with_holes: Vec<String>,
}

pub fn play(mut random: Prng) {
    let writeback = if random.below(2) == 0 {
        Writeback::InOrder
    } else {
        Writeback::AnyOrder
    };
    let is_heavy = random.below(20) == 0;
    println!("writeback {writeback:?}, heavy {is_heavy}");
    let mut run = Run {
        workload: Workload { random, is_heavy },
        model: Model::default(),
        writeback,
        has_started: false,
        with_holes: Vec::new(),
    };
    let mut image = Image::with_directories(&["log", "state"]);
    for crashes_left in (0..=if is_heavy { 2 } else { CRASHES }).rev() {
        let directory = tempfile::tempdir().expect("a directory");
        disk::mount(image, directory.path()).expect("the image can be written");
        let root = directory.path();
        let stopped = if crashes_left == 0 {
            run.open(root).map(drop)
        } else {
            run.until_crash(root)
        };
        image = disk::unmount();
        if crashes_left == 0 || stopped == Err(Stop::Refused) {
            break;
        }
        // A killed process leaves its unsynced writes to a later power loss.
        run.with_holes = if run.workload.one_in(4) {
            println!("killed");
            Vec::new()
        } else {
            println!("power lost");
            image.lose_power(writeback, &mut run.workload.random)
        };
    }
    println!("{PASSED}");
}

impl Run {
    fn crash_within(&mut self, calls: u64) {
        disk::crash_after(self.workload.random.below(calls));
    }

    fn until_crash(&mut self, directory: &Path) -> Result<(), Stop> {
        if self.workload.one_in(3) {
            self.crash_within(CALLS_OF_OPEN);
        }
        let pair = self.open(directory)?;
        let mut readers = Vec::new();
        let steps = self.workload.random.below(40) + if self.workload.is_heavy { 20 } else { 0 };
        (0..steps).try_for_each(|_| self.step(&pair, &mut readers))?;
        self.model.compare(&*pair.log, &*pair.state);
        match self.workload.random.below(8) {
            0 => disk::crash(),
            1 => {
                drop(readers);
                self.crash_within(CALLS_OF_STEP);
                attempt("close", || {
                    drop(pair);
                    Ok(())
                })?;
                self.model.state.flush().expect("memory does not fail");
            }
            _ => {
                self.crash_within(CALLS_OF_STEP);
                loop {
                    self.step(&pair, &mut readers)?;
                }
            }
        }
        Ok(())
    }

    /// The one failure that is allowed. RocksDB takes a MANIFEST that ends early, but calls it corrupt if its unsynced
    /// end has a hole, and the stores pass that on. It must be that very file, and a store that does open is checked as
    /// always.
    fn attempt_to_open<T>(
        &self,
        name: &str,
        open: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, Stop> {
        let mut manifests = self
            .with_holes
            .iter()
            .filter(|path| path.contains("/MANIFEST-"));
        println!("{name}");
        match open() {
            Err(StorageError::Corrupt(what))
                if manifests.any(|path| what.contains(path.trim_start_matches('.'))) =>
            {
                println!("{REFUSED}");
                Err(Stop::Refused)
            }
            opened => outcome(name, opened),
        }
    }

    /// Opens the stores as a server does, and checks what they have recovered.
    fn open(&mut self, directory: &Path) -> Result<Pair, Stop> {
        let place = Place {
            log: directory.join("log"),
            state: directory.join("state"),
            pair: directory.join("stores"),
        };
        assert!(!place.has_damaged_note(), "the note is damaged");
        assert!(place.pair.exists() || !self.has_started, "the note is lost");
        let offline = if self.has_started && self.workload.one_in(4) {
            // As `mainstay data check` does.
            Some(self.attempt_to_open("read offline", || {
                place.check()?;
                let (log, state) = (
                    RocksLog::open_for_reading(&place.log)?,
                    open_for_reading(&place.state)?,
                );
                Ok((model::groups(&log), model::rows(&*state)))
            })?)
        } else {
            None
        };
        let pair = self.attempt_to_open("open", || Pair::open(place))?;
        let found = (model::groups(&*pair.log), model::rows(&*pair.state));
        self.model.recovered(&found.0, &found.1);
        if let Some(offline) = offline {
            assert_eq!(offline, found, "a reader saw something else than the start");
        }
        attempt("started", || pair.started())?;
        self.has_started = true;
        Ok(pair)
    }

    /// One operation. The model gets a write before the store, since it may survive; and a sync after, since only then
    /// it is promised.
    fn step<'a>(
        &mut self,
        pair: &'a Pair,
        readers: &mut Vec<(Box<dyn StateView + 'a>, Rows)>,
    ) -> Result<(), Stop> {
        let Pair { log, state, .. } = pair;
        match self.workload.random.below(32) {
            0..12 => self.write_log(log)?,
            12..22 => {
                let batch = self.workload.state_batch(&self.model);
                self.model
                    .state
                    .write(batch.clone())
                    .expect("the model takes the batch");
                attempt(&format!("state write of {} bytes", batch.size()), || {
                    state.write(batch)
                })?;
            }
            22..25 if !self.workload.is_heavy => {
                attempt("state flush", || state.flush())?;
                self.model.state.flush().expect("memory does not fail");
            }
            25 if !self.workload.is_heavy => attempt("state reclaim", || state.reclaim())?,
            26 if !self.workload.is_heavy => {
                readers.push((
                    attempt("export", || state.export())?,
                    model::rows(&self.model.state),
                ));
            }
            27 => readers.push((state.view(), model::rows(&self.model.state))),
            28 | 29 if !readers.is_empty() => {
                let (reader, rows) = readers.remove(0);
                assert_eq!(
                    model::rows(&*reader),
                    rows,
                    "a view or an export has changed"
                );
                attempt("drop a reader", || {
                    drop(reader);
                    Ok(())
                })?;
            }
            _ => self.model.persisted(attempt("ask what is persisted", || {
                state.get_persisted(POSITION)
            })?),
        }
        Ok(())
    }

    fn write_log(&mut self, log: &RocksLog) -> Result<(), Stop> {
        let ops = self.workload.log_batch(&self.model);
        self.model
            .log
            .write(&ops)
            .expect("the model takes the batch");
        let size: u64 = ops.iter().map(|op| op.size()).sum();
        attempt(
            &format!("log write of {} operations, {size} bytes", ops.len()),
            || log.write(&ops),
        )?;
        // A node reclaims in another task than it writes in, so also between a write and its sync.
        self.sometimes_reclaim(log)?;
        // A node syncs each batch. Where it did not, a hole before a whole batch could not be told from damage.
        if self.writeback == Writeback::AnyOrder || !self.workload.one_in(3) {
            attempt("log sync", || log.sync())?;
            self.model.log.sync().expect("memory does not fail");
        }
        self.sometimes_reclaim(log)
    }

    fn sometimes_reclaim(&mut self, log: &RocksLog) -> Result<(), Stop> {
        if !self.workload.is_heavy && self.workload.one_in(16) {
            attempt("log reclaim", || log.reclaim())
        } else {
            Ok(())
        }
    }
}
