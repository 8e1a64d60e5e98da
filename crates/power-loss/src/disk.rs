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

/// RocksDB's info logs begin so. Nothing reads them, and their names and lengths depend on the time.
const IGNORED: &str = "LOG";

static DISK: Mutex<Option<Disk>> = Mutex::new(None);

fn lock() -> MutexGuard<'static, Option<Disk>> {
    DISK.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Disk {
    root: PathBuf,
    image: Image,
    /// Nodes by inode number. The open file keeps that number from being used again, and a removed file readable.
    inodes: BTreeMap<u64, (usize, File)>,
    calls_left: Option<u64>,
    has_crashed: bool,
}

/// Writes an image into an empty directory, and watches that from now on. What is not durable in the image stays so.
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
            let mut entries = listings.last().into_iter().flatten();
            entries.try_for_each(|(name, node)| write_out(image, *node, &path.join(name), paths))
        }
    }
}

/// Lets so many more calls change the disk, of whichever thread, and crashes before the next.
pub fn crash_after(calls: u64) {
    lock().as_mut().expect("a disk is mounted").calls_left = Some(calls);
}

/// Crashes now, unless that has happened.
pub fn crash() {
    let mut disk = lock();
    let disk = disk.as_mut().expect("a disk is mounted");
    if !disk.has_crashed {
        println!("crash between calls");
        disk.crash().expect("the directory can be read");
    }
}

/// Whether the crash point was passed. Then whatever has returned since did not return on the simulated machine.
#[must_use]
pub fn has_crashed() -> bool {
    lock().as_ref().is_some_and(|disk| disk.has_crashed)
}

/// The disk at its crash, which is now unless it was earlier.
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
    // Most calls are writes. A file that was made before one is seen at the next other call.
    let is_write = call == "write";
    let call = format!(
        "{call} ./{name} by thread {}",
        scheduler::this_thread().unwrap_or_default()
    );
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

fn read(file: &File, bytes: &mut Vec<u8>) -> io::Result<()> {
    bytes.resize(file.metadata()?.len() as usize, 0);
    file.read_exact_at(bytes, 0)
}

impl Disk {
    /// None for what is not on this disk.
    fn name_of(&self, path: &Path) -> Option<String> {
        let is_ignored = path
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(IGNORED));
        path.strip_prefix(&self.root)
            .ok()
            .filter(|_| !is_ignored)
            .map(|name| name.display().to_string())
    }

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

    /// Adds the listings that have changed since the last call.
    fn observe(&mut self) -> io::Result<()> {
        self.observe_directory(0, &self.root.clone())
    }

    fn observe_directory(&mut self, directory: usize, path: &Path) -> io::Result<()> {
        let mut listing = Listing::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(IGNORED) {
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
