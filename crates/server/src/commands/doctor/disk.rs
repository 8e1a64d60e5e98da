//! The disk below a data directory: what kind it is, how much room it has, and how long it takes until data are safe
//! there.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use bytesize::ByteSize;

use super::findings::Findings;

const ABOUT: &str = "disk";
/// So many syncs are timed, but not for longer than this.
const SYNCS: usize = 32;
const SYNC_FOR: Duration = Duration::from_millis(500);
/// As much as the server writes for a small command.
const WRITTEN: [u8; 4_096] = [0; 4_096];
/// A disk that takes longer is what limits the server.
const SLOW: Duration = Duration::from_millis(10);
/// The server keeps a quarter of this free, and refuses new work then.
const ROOM_LEAST: u64 = 1 << 30;

/// Looks at the disk of a directory, which may not exist yet.
pub fn check(data: &Path, found: &mut Findings) {
    let Some(place) = data.ancestors().find(|path| path.is_dir()) else {
        return;
    };
    let kind = mainstay_platform::file_system(place);
    found.fact(
        ABOUT,
        format!(
            "{} is on {}",
            data.display(),
            kind.as_deref().unwrap_or("a disk of unknown kind")
        ),
    );
    if let Some(risk) = kind.as_deref().and_then(risk) {
        found.remark(ABOUT, format!("{} is on {risk}", data.display()));
    }
    room(place, found);
    match time_syncs(place) {
        Ok(times) => judge(&times, place, found),
        // `data_directory` says whose it is.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        Err(error) => found.remark(
            ABOUT,
            format!(
                "nothing can be written to {}: {error}; repair that first",
                place.display()
            ),
        ),
    }
}

/// Why data are not safe on a file system, and what to do.
fn risk(kind: &str) -> Option<&'static str> {
    match kind {
        "tmpfs" | "ramfs" => Some(
            "tmpfs, which is memory: all data go with the next restart of the machine. Choose a directory on a disk",
        ),
        "overlay" | "aufs" => Some(
            "overlay, the layer of a container: all data go with the container. Mount a volume, and keep the data there",
        ),
        "nfs" | "nfs4" | "cifs" | "smb3" | "smbfs" => Some(
            "a network file system, which is slow and may lose what it said was safe. Choose a directory on a disk of this machine",
        ),
        _ => None,
    }
}

fn room(place: &Path, found: &mut Findings) {
    let Ok(disk) = rustix::fs::statvfs(place) else {
        return;
    };
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    found.fact(ABOUT, format!("{} are free", ByteSize(free)));
    if free < ROOM_LEAST {
        found.remark(
            ABOUT,
            format!(
                "only {} are free at {}, and a server takes no new work on a full disk: make room",
                ByteSize(free),
                place.display()
            ),
        );
    }
}

/// A file that goes when this does.
struct Scratch<'a>(&'a Path);

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.0);
    }
}

fn time_syncs(place: &Path) -> io::Result<Vec<Duration>> {
    let path = place.join(format!(".mainstay-doctor-{}", std::process::id()));
    let mut file: File = OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&path)?;
    let _scratch = Scratch(&path);
    let (begun, mut times) = (Instant::now(), Vec::new());
    while times.len() < SYNCS && begun.elapsed() < SYNC_FOR {
        let before = Instant::now();
        file.write_all(&WRITTEN)?;
        file.sync_data()?;
        times.push(before.elapsed());
    }
    times.sort_unstable();
    Ok(times)
}

/// `times` are sorted.
fn judge(times: &[Duration], place: &Path, found: &mut Findings) {
    let (Some(middle), Some(worst)) = (times.get(times.len() / 2), times.last()) else {
        return;
    };
    let ms = |time: &Duration| format!("{:.1} ms", time.as_secs_f64() * 1_000.0);
    found.fact(
        ABOUT,
        format!("an fsync takes {}, at worst {}", ms(middle), ms(worst)),
    );
    if *middle > SLOW {
        found.remark(
            ABOUT,
            format!(
                "an fsync takes {} at {}, and every change waits for one: choose a faster disk, as a local SSD, or see what else writes there",
                ms(middle),
                place.display()
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn risks_are_those_of_memory_and_containers() {
        assert!(risk("tmpfs").is_some() && risk("overlay").is_some() && risk("ext4").is_none());
    }

    #[test]
    fn syncs_leave_nothing_behind_and_slow_ones_are_told() {
        let folder = tempfile::tempdir().expect("a directory");
        assert!(!time_syncs(folder.path()).expect("writes").is_empty());
        assert_eq!(fs::read_dir(folder.path()).expect("lists").count(), 0);
        let judged = |ms| {
            let mut found = Findings::default();
            judge(&[Duration::from_millis(ms)], folder.path(), &mut found);
            found.remarks.len()
        };
        assert_eq!((judged(1), judged(50)), (0, 1));
    }
}
