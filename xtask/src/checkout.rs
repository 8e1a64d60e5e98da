//! One build cache serves all checkouts. Cargo judges by a file's time whether it changed, and takes equal paths of two checkouts for the same
//! file. So a new clone would compile what is compiled already, and an old checkout would be given the programs of a newer one.
//!
//! The cache therefore knows what the files had in them when they were last compiled. A checkout that takes the cache over gives those of the same
//! content the time that they had there, and the others today's.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{io, mem, thread};

use crate::setup;

/// What cargo looks at, and the folders' own times too.
const FOLDERS: [&str; 6] = ["benches", "crates", "fuzz", "proto", "sim", "xtask"];
const SKIPPED: [&str; 2] = ["target", "node_modules"];
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// What a file or a folder had in it, since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct State {
    content: u64,
    since: SystemTime,
}

/// The checkout whose files the cache was last used for.
#[derive(Debug, Default, PartialEq, Eq)]
struct Known {
    checkout: PathBuf,
    states: BTreeMap<String, State>,
}

/// Has the build cache for this checkout until the process ends. If that fails, cargo still works, and may take programs of another checkout for this one's.
pub fn take_cache() {
    static HELD: Mutex<Option<File>> = Mutex::new(None);
    let (Some(target), Ok(top)) = (setup::target_directory(), std::env::current_dir()) else {
        return;
    };
    let Some(cache) = target.parent() else { return };
    let Ok(mut held) = HELD.lock() else { return };
    if let Err(error) = take(cache, &top, &mut held) {
        eprintln!(
            "xtask: nothing says which files the build cache {} is of: {error}",
            cache.display()
        );
    }
}

/// A process of the same checkout may have it too.
fn take(cache: &Path, top: &Path, held: &mut Option<File>) -> io::Result<()> {
    let record = cache.join("checkout");
    if held.is_none() {
        fs::create_dir_all(cache)?;
        let lock = File::create(cache.join("checkout.lock"))?;
        lock_for(top, &lock, &record)?;
        *held = Some(lock);
    }
    // Somebody may have changed them since.
    Known::of(top)?.write(&record)
}

/// Takes the shared lock once the cache is this checkout's.
fn lock_for(top: &Path, lock: &File, record: &Path) -> io::Result<()> {
    let mut has_said = false;
    loop {
        lock.lock_shared()?;
        let other = Known::read(record).checkout;
        if other == top || other.as_os_str().is_empty() {
            return Ok(());
        }
        lock.unlock()?;
        // It does not block: another process of this checkout may take the cache over first, and keep its shared lock.
        match lock.try_lock() {
            Ok(()) => {
                Known::read(record).hand_over(top, SystemTime::now())?;
                Known::of(top)?.write(record)?;
                lock.unlock()?;
            }
            Err(TryLockError::Error(error)) => return Err(error),
            Err(TryLockError::WouldBlock) => {
                if !mem::replace(&mut has_said, true) {
                    eprintln!(
                        "xtask: waiting for the build cache, which {} uses; CARGO_TARGET_DIR names another one",
                        other.display()
                    );
                }
                thread::sleep(LOOK_AGAIN);
            }
        }
    }
}

impl Known {
    fn of(top: &Path) -> io::Result<Self> {
        let mut states = BTreeMap::new();
        for folder in FOLDERS
            .into_iter()
            .filter(|folder| top.join(folder).is_dir())
        {
            look(top, folder, &mut states)?;
        }
        Ok(Self {
            checkout: top.to_owned(),
            states,
        })
    }

    /// Gives the files of another checkout the times by which cargo sees what differs.
    fn hand_over(&self, top: &Path, now: SystemTime) -> io::Result<()> {
        for (path, state) in Self::of(top)?.states {
            let same = self
                .states
                .get(&path)
                .filter(|known| known.content == state.content && self.is_still(&path, known));
            File::open(top.join(&path))?.set_modified(same.map_or(now, |known| known.since))?;
        }
        Ok(())
    }

    /// Whether it was not changed after it was noted, as while the compiler ran. Nobody changes a checkout that is gone.
    fn is_still(&self, path: &str, known: &State) -> bool {
        let time = fs::metadata(self.checkout.join(path)).and_then(|file| file.modified());
        time.is_ok_and(|time| time == known.since) || !self.checkout.exists()
    }

    /// Nothing, if there is no such file, or if it is of another version of this program.
    fn read(record: &Path) -> Self {
        let text = fs::read_to_string(record).unwrap_or_default();
        let mut lines = text.lines();
        let checkout = lines.next().unwrap_or_default().into();
        let states = lines.map(|line| {
            let mut words = line.splitn(3, ' ');
            let content = words.next()?.parse().ok()?;
            let since = UNIX_EPOCH + Duration::from_nanos(words.next()?.parse().ok()?);
            Some((words.next()?.to_owned(), State { content, since }))
        });
        Self {
            checkout,
            states: states.collect::<Option<_>>().unwrap_or_default(),
        }
    }

    fn write(&self, record: &Path) -> io::Result<()> {
        let mut text = format!("{}\n", self.checkout.display());
        for (path, State { content, since }) in &self.states {
            let since = since
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_nanos();
            text += &format!("{content} {since} {path}\n");
        }
        // Another process or thread of this checkout may read it, or write it too.
        let new = record.with_extension(format!(
            "{}-{:?}",
            std::process::id(),
            thread::current().id()
        ));
        fs::write(&new, text)?;
        fs::rename(&new, record)
    }
}

/// A file is what it has in it, a folder the names in it.
fn look(top: &Path, path: &str, states: &mut BTreeMap<String, State>) -> io::Result<()> {
    let full = top.join(path);
    let since = fs::metadata(&full)?.modified()?;
    let mut hasher = DefaultHasher::new();
    if full.is_dir() {
        let names =
            fs::read_dir(&full)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        let mut names = names.collect::<io::Result<Vec<String>>>()?;
        names.retain(|name| !SKIPPED.contains(&name.as_str()));
        names.sort();
        names.hash(&mut hasher);
        for name in names {
            look(top, &format!("{path}/{name}"), states)?;
        }
    } else {
        fs::read(&full)?.hash(&mut hasher);
    }
    states.insert(
        path.to_owned(),
        State {
            content: hasher.finish(),
            since,
        },
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: PathBuf, text: &str, since: SystemTime) {
        fs::create_dir_all(path.parent().expect("a folder")).expect("created");
        fs::write(&path, text).expect("written");
        File::open(path)
            .and_then(|file| file.set_modified(since))
            .expect("dated");
    }

    #[test]
    fn a_file_is_as_old_as_what_is_in_it() {
        let scratch = std::env::temp_dir().join(format!("xtask-checkout-{}", std::process::id()));
        let (cache, first, second) = (
            scratch.join("cache"),
            scratch.join("first"),
            scratch.join("second"),
        );
        let since = |path: &Path| {
            fs::metadata(path)
                .and_then(|file| file.modified())
                .expect("there")
        };
        let at = |second: u64| UNIX_EPOCH + Duration::from_secs(second);
        for (name, text) in [("same.rs", "a"), ("other.rs", "b"), ("edited.rs", "c")] {
            write(first.join("crates").join(name), text, at(100));
        }
        take(&cache, &first, &mut None).expect("taken");
        assert_eq!(
            since(&first.join("crates/same.rs")),
            at(100),
            "the first checkout keeps its times"
        );
        write(first.join("crates/edited.rs"), "d", at(200));

        // A clone has the time at which it was made, whatever is in it.
        for (name, text) in [
            ("same.rs", "a"),
            ("other.rs", "before b"),
            ("edited.rs", "c"),
            ("new.rs", "e"),
        ] {
            write(second.join("crates").join(name), text, at(50));
        }
        let before = SystemTime::now();
        take(&cache, &second, &mut None).expect("taken");
        assert_eq!(since(&second.join("crates/same.rs")), at(100));
        for changed in [
            "crates/other.rs",
            "crates/edited.rs",
            "crates/new.rs",
            "crates",
        ] {
            assert!(since(&second.join(changed)) >= before, "{changed}");
        }
        let known = Known::read(&cache.join("checkout"));
        assert_eq!(known, Known::of(&second).expect("read"));
        fs::remove_dir_all(scratch).expect("removed");
    }

    #[test]
    fn processes_of_one_checkout_that_wait_for_the_cache_all_get_it() {
        let scratch = std::env::temp_dir().join(format!("xtask-waiters-{}", std::process::id()));
        let (cache, first, second) = (
            scratch.join("cache"),
            scratch.join("first"),
            scratch.join("second"),
        );
        let mut held = None;
        take(&cache, &first, &mut held).expect("taken");
        let (tell, told) = std::sync::mpsc::channel();
        for _ in 0..2 {
            let (cache, second, tell) = (cache.clone(), second.clone(), tell.clone());
            thread::spawn(move || {
                let mut held = None;
                take(&cache, &second, &mut held).expect("taken");
                tell.send(held)
            });
        }
        assert!(
            told.recv_timeout(2 * LOOK_AGAIN).is_err(),
            "the first checkout has the cache"
        );
        drop(held);
        let both = [(); 2].map(|()| told.recv_timeout(Duration::from_secs(60)));
        assert!(both.iter().all(Result::is_ok));
        fs::remove_dir_all(scratch).expect("removed");
    }
}
