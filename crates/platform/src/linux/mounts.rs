//! The mounted file systems.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{major, minor};

use super::read;

/// The type of the file system that holds a path.
#[must_use]
pub fn file_system(path: &Path) -> Option<String> {
    kind(&read("/proc/mounts"), &fs::canonicalize(path).ok()?)
}

/// The type of the file system at the longest mount point above `path`. `mounts` is the text of `/proc/mounts`, whose
/// lines begin with the device, the mount point and the type.
fn kind(mounts: &str, path: &Path) -> Option<String> {
    let fields = mounts
        .lines()
        .map(|line| line.split(' ').collect::<Vec<_>>());
    let above = fields
        .filter(|fields| fields.len() > 2 && path.starts_with(fields[1].replace("\\040", " ")));

    // Of several mounts at one point the last is visible, and `max_by_key` returns the last of equals.
    above
        .max_by_key(|fields| fields[1].len())
        .map(|fields| fields[2].to_owned())
}

/// Whether the file system that holds a path is writable, even if this process sees it through a read-only mount.
///
/// This tells two causes apart: a sandbox makes only a mount read-only, while after a disk error the kernel makes the
/// whole file system read-only.
#[must_use]
pub fn is_on_writable_device(path: &Path) -> bool {
    let (Ok(metadata), Ok(mounts)) = (
        fs::metadata(path),
        fs::read_to_string("/proc/self/mountinfo"),
    ) else {
        return false;
    };

    let device = metadata.dev() as rustix::fs::Dev;
    !is_read_only(&mounts, &format!("{}:{}", major(device), minor(device)))
}

/// Whether the file system on `device` (`MAJOR:MINOR`) is read-only. A line of `mountinfo` has the device in its third
/// field, and the options of the file system in its last.
fn is_read_only(mounts: &str, device: &str) -> bool {
    let of_device = mounts
        .lines()
        .filter(|line| line.split(' ').nth(2) == Some(device));
    let mut options = of_device
        .filter_map(|line| line.rsplit(' ').next())
        .flat_map(|options| options.split(','));
    options.any(|option| matches!(option, "ro" | "emergency_ro"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "overlay / overlay rw 0 0\ntmpfs /dev/shm tmpfs rw 0 0\n/dev/sda1 /my\\040data ext4 rw 0 0\n";

    #[test]
    fn the_nearest_mount_counts() {
        let kind = |path: &str| kind(MOUNTS, Path::new(path));
        assert_eq!(kind("/my data/a").as_deref(), Some("ext4"));
        assert_eq!(kind("/dev/shm").as_deref(), Some("tmpfs"));
        assert_eq!(kind("/dev/shmother").as_deref(), Some("overlay"));
    }

    #[test]
    fn a_sandbox_is_not_taken_for_a_disk_error() {
        let mounts = "30 1 8:1 / / ro,relatime shared:1 - ext4 /dev/sda1 rw,errors=remount-ro\n\
                      31 30 8:17 / /data rw,relatime - ext4 /dev/sdb1 ro,errors=remount-ro\n";
        assert_eq!(
            ["8:1", "8:17"].map(|device| is_read_only(mounts, device)),
            [false, true]
        );
    }
}
