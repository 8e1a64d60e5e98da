//! Calls that change files. Each tells the simulated disk, and then makes the system call that the C library would
//! make.

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use libc::{mode_t, off_t, size_t, ssize_t, syscall};

use crate::{disk, scheduler};

/// The link in `/proc` to an open file.
fn link_of(descriptor: c_int) -> PathBuf {
    format!("/proc/self/fd/{descriptor}").into()
}

/// The crash point before a call on an open file.
fn before(call: &str, descriptor: c_int) {
    // The standard streams are left out, since the disk prints its trace while it is locked.
    if scheduler::this_thread().is_some() && descriptor > libc::STDERR_FILENO {
        let path = fs::read_link(link_of(descriptor)).expect("/proc names open files");
        disk::before(call, &path);
    }
}

/// The crash point before a call on a path, which may be relative to the open `directory`.
///
/// # Safety
/// `path` is a C string.
unsafe fn before_at(call: &str, directory: c_int, path: *const c_char) {
    if scheduler::this_thread().is_some() {
        // SAFETY: the caller's promise.
        let path = unsafe { CStr::from_ptr(path) };
        let path = Path::new(OsStr::from_bytes(path.to_bytes()));

        let directory = fs::read_link(link_of(directory)).unwrap_or_default();
        disk::before(call, &directory.join(path));
    }
}

/// Defines a function of the C library that evaluates `$before`, and then makes the system call `$number`.
macro_rules! crash_point {
    ($name:ident($($argument:ident: $type:ty),*) -> $result:ty, $number:ident, $before:expr) => {
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            // SAFETY: the arguments are the caller's, for whom the function and its system call have the same contract.
            unsafe {
                $before;
                syscall(libc::$number, $($argument),*) as $result
            }
        }
    };
}

type Name = *const c_char;
type Data = *const c_void;
const CWD: c_int = libc::AT_FDCWD;

crash_point!(
    write(file: c_int, data: Data, size: size_t) -> ssize_t,
    SYS_write,
    before("write", file)
);
crash_point!(
    pwrite(file: c_int, data: Data, size: size_t, at: off_t) -> ssize_t,
    SYS_pwrite64,
    before("write", file)
);
crash_point!(
    pwrite64(fd: c_int, data: Data, size: size_t, at: off_t) -> ssize_t,
    SYS_pwrite64,
    before("write", fd)
);
crash_point!(
    ftruncate(file: c_int, size: off_t) -> c_int,
    SYS_ftruncate,
    before("truncate", file)
);
crash_point!(
    ftruncate64(file: c_int, size: off_t) -> c_int,
    SYS_ftruncate,
    before("truncate", file)
);
crash_point!(
    rename(from: Name, to: Name) -> c_int,
    SYS_rename,
    before_at("rename to", CWD, to)
);
crash_point!(
    link(from: Name, to: Name) -> c_int,
    SYS_link,
    before_at("link", CWD, to)
);
crash_point!(
    mkdir(path: Name, mode: mode_t) -> c_int,
    SYS_mkdir,
    before_at("mkdir", CWD, path)
);
crash_point!(
    unlink(path: Name) -> c_int,
    SYS_unlink,
    before_at("unlink", CWD, path)
);
crash_point!(
    unlinkat(at: c_int, path: Name, flags: c_int) -> c_int,
    SYS_unlinkat,
    before_at("unlink", at, path)
);

/// On a scheduled thread only the simulated disk is synced, and no device is waited for.
#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    if scheduler::this_thread().is_none() {
        // SAFETY: it takes no pointer.
        return unsafe { syscall(libc::SYS_fsync, file) as c_int };
    }

    before("sync", file);
    let metadata = fs::metadata(link_of(file)).expect("/proc names open files");
    disk::sync(metadata.ino());
    0
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    fsync(file)
}

/// Space is not reserved: the write-ahead log would take 17 MiB at every start.
#[unsafe(no_mangle)]
extern "C" fn fallocate(_file: c_int, mode: c_int, _at: off_t, _size: off_t) -> c_int {
    assert!(
        mode & libc::FALLOC_FL_KEEP_SIZE != 0,
        "a reservation that lengthens a file is not simulated"
    );
    0
}

/// Reports every file system as ext4. On Btrfs RocksDB would leave out syncs of directories, which the simulated disk
/// needs.
#[unsafe(no_mangle)]
unsafe extern "C" fn fstatfs(file: c_int, status: *mut libc::statfs) -> c_int {
    // SAFETY: the caller gives a `statfs` to write to.
    unsafe {
        let result = syscall(libc::SYS_fstatfs, file, status);
        (*status).f_type = libc::EXT4_SUPER_MAGIC;
        result as c_int
    }
}
