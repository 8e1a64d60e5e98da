//! The simulated disk of this process: a real directory, and beside it what of that is durable.
//!
//! The real files stand for the page cache. A sync copies a file's bytes or a directory's listing, and never waits for
//! a device. So it does not matter through which calls a file was changed. At the crash point the [`Image`] is taken.
//! The code under test goes on in a directory that no longer counts, so it can be closed in the usual way.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::image::{Image, Listing, Node};
use crate::scheduler;

/// The names of RocksDB's info logs begin with this. They are ignored: nothing reads them, and their names and lengths
/// depend on the time.
const IGNORED_PREFIX: &str = "LOG";

static DISK: Mutex<Option<Disk>> = Mutex::new(None);

fn lock() -> MutexGuard<'static, Option<Disk>> {
    DISK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The mounted disk.
struct Disk {
    /// The real directory.
    root: PathBuf,
    image: Image,
    /// Nodes by inode number. The open file keeps that number from being used again, and a removed file readable.
    inodes: BTreeMap<u64, (usize, File)>,
    /// How many more calls may change the disk before it crashes. `None` if no crash is planned.
    calls_left: Option<u64>,
    has_crashed: bool,
}

/// Writes an image into an empty directory, which is the disk from now on. What is not durable in the image is not
/// durable on the disk either.
///
/// # Errors
/// If the directory cannot be written.
pub fn mount(image: Image, root: &Path) -> io::Result<()> {
    let root = root.canonicalize()?;
    let mut paths = BTreeMap::new();
    write_out(&image, 0, &root, &mut paths)?;

    let mut inodes = BTreeMap::new();
    for (node, path) in paths {
        let file = File::open(path)?;
        inodes.insert(file.metadata()?.ino(), (node, file));
    }

    *lock() = Some(Disk {
        root,
        image,
        inodes,
        calls_left: None,
        has_crashed: false,
    });
    Ok(())
}

/// Writes a file or directory of the image, with all below it, to `path`. `paths` collects where each such node is, so
/// that a second name becomes a hard link.
fn write_out(
    image: &Image,
    node: usize,
    path: &Path,
    paths: &mut BTreeMap<usize, PathBuf>,
) -> io::Result<()> {
    if let Some(first) = paths.get(&node) {
        return fs::hard_link(first, path);
    }
    paths.insert(node, path.to_path_buf());

    match &image.nodes[node] {
        Node::File { written, .. } => fs::write(path, written),
        Node::Directory(listings) => {
            fs::create_dir_all(path)?;
            // A directory has every listing since its last sync, and the last one is current.
            for (name, child) in listings.last().into_iter().flatten() {
                write_out(image, *child, &path.join(name), paths)?;
            }
            Ok(())
        }
    }
}

/// Plans a crash: this many more calls, of whichever thread, may change the disk, and it crashes before the next.
pub fn crash_after(calls: u64) {
    lock().as_mut().expect("a disk is mounted").calls_left = Some(calls);
}

/// Crashes now, unless the disk has crashed already.
pub fn crash() {
    let mut disk = lock();
    let disk = disk.as_mut().expect("a disk is mounted");
    if !disk.has_crashed {
        println!("crash between calls");
        disk.crash().expect("the directory can be read");
    }
}

/// Whether the crash point was passed. A call that has returned since then never returned on the simulated machine.
#[must_use]
pub fn has_crashed() -> bool {
    lock().as_ref().is_some_and(|disk| disk.has_crashed)
}

/// Unmounts the disk, and returns its image at the crash. If it has not crashed yet, it does so now.
#[must_use]
pub fn unmount() -> Image {
    crash();
    lock().take().expect("a disk is mounted").image
}

/// To be called before a file or directory is changed or synced. Another thread may run first, and the machine may
/// crash.
pub(crate) fn before(call: &str, path: &Path) {
    let Some(name) = lock().as_ref().and_then(|disk| disk.name_of(path)) else {
        return;
    };
    scheduler::preempt();

    let mut disk = lock();
    let Some(disk) = disk.as_mut().filter(|disk| !disk.has_crashed) else {
        return;
    };

    // Most calls are writes, so they skip the scan of the directories. A file that was created before a write is seen at
    // the next other call.
    let is_write = call == "write";
    let call = format!(
        "{call} ./{name} by thread {}",
        scheduler::this_thread().unwrap_or_default()
    );

    // `calls_left` counts the calls until the planned crash, and is `None` if none is planned.
    let observed = if disk.calls_left == Some(0) {
        println!("crash before {call}");
        disk.crash()
    } else {
        println!("  {call}");
        disk.calls_left = disk.calls_left.map(|left| left - 1);
        if is_write { Ok(()) } else { disk.observe() }
    };
    observed.expect("the directory can be read");
}

/// Makes a file's bytes or a directory's entries durable. Follows [`before`], which has seen the inode.
pub(crate) fn sync(inode: u64) {
    let mut disk = lock();
    let Some(disk) = disk.as_mut().filter(|disk| !disk.has_crashed) else {
        return;
    };
    let Some((node, file)) = disk.inodes.get(&inode) else {
        return;
    };

    match &mut disk.image.nodes[*node] {
        Node::File { synced, .. } => read(file, synced).expect("the file can be read"),
        Node::Directory(listings) => drop(listings.drain(..listings.len() - 1)),
    }
}

/// Replaces `bytes` by the whole content of a file.
fn read(file: &File, bytes: &mut Vec<u8>) -> io::Result<()> {
    bytes.resize(file.metadata()?.len() as usize, 0);
    file.read_exact_at(bytes, 0)
}

impl Disk {
    /// A path relative to the root. `None` if it is not on this disk, or is ignored.
    fn name_of(&self, path: &Path) -> Option<String> {
        let is_ignored = path
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(IGNORED_PREFIX));
        path.strip_prefix(&self.root)
            .ok()
            .filter(|_| !is_ignored)
            .map(|name| name.display().to_string())
    }

    /// Completes the image with what is written to each file now. Later changes do not reach it.
    fn crash(&mut self) -> io::Result<()> {
        self.has_crashed = true;
        self.observe()?;
        for (node, file) in self.inodes.values() {
            if let Node::File { written, .. } = &mut self.image.nodes[*node] {
                read(file, written)?;
            }
        }
        Ok(())
    }

    /// Adds the directory listings that have changed since the last call to the image.
    fn observe(&mut self) -> io::Result<()> {
        self.observe_directory(0, &self.root.clone())
    }

    /// Reads the real directory at `path` and those below it, and appends each listing that has changed to the image.
    /// `directory` is its node in the image. A power loss may later roll a directory back to one of these listings.
    fn observe_directory(&mut self, directory: usize, path: &Path) -> io::Result<()> {
        let mut listing = Listing::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(IGNORED_PREFIX) {
                continue;
            }

            let metadata = entry.metadata()?;
            let node = match self.inodes.get(&metadata.ino()) {
                Some((node, _)) => *node,
                None => self.add(&entry.path(), &metadata)?,
            };
            if metadata.is_dir() {
                self.observe_directory(node, &entry.path())?;
            }
            listing.insert(name, node);
        }

        if let Node::Directory(listings) = &mut self.image.nodes[directory]
            && listings.last() != Some(&listing)
        {
            listings.push(listing);
        }
        Ok(())
    }

    /// Adds an empty node for a new file or directory, and returns its number.
    fn add(&mut self, path: &Path, metadata: &fs::Metadata) -> io::Result<usize> {
        let node = self.image.nodes.len();
        self.image.nodes.push(if metadata.is_dir() {
            Node::Directory(vec![Listing::new()])
        } else {
            Node::File {
                synced: Vec::new(),
                written: Vec::new(),
            }
        });

        self.inodes
            .insert(metadata.ino(), (node, File::open(path)?));
        Ok(node)
    }
}
