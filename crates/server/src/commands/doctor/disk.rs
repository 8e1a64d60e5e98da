//! Checks the disk below a data directory: its file system, its free space, and the latency of an fsync.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use bytesize::ByteSize;

use super::findings::Findings;

const ABOUT: &str = "disk";
/// The measurement ends after this many fsyncs, or after [`SYNC_TIME_MAX`].
const SYNC_COUNT_MAX: usize = 32;
const SYNC_TIME_MAX: Duration = Duration::from_millis(500);
/// As much as the server writes for a small command.
const SAMPLE_WRITE: [u8; 4_096] = [0; 4_096];
/// A disk whose fsync takes longer limits the server's speed.
const SLOW_SYNC: Duration = Duration::from_millis(10);
/// Less free space is reported. The server rejects new work when a quarter of this is left.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// Checks the disk of a directory. If that does not exist yet, its nearest existing ancestor is measured.
pub fn check(data: &Path, findings: &mut Findings) {
    let Some(directory) = data.ancestors().find(|path| path.is_dir()) else {
        return;
    };

    let kind = mainstay_platform::file_system(directory);
    findings.fact(
        ABOUT,
        format!(
            "{} is on {}",
            data.display(),
            kind.as_deref().unwrap_or("a disk of unknown kind")
        ),
    );
    if let Some(risk) = kind.as_deref().and_then(risk) {
        findings.remark(ABOUT, format!("{} is on {risk}", data.display()));
    }

    check_free_space(directory, findings);

    match time_syncs(directory) {
        Ok(times) => judge(&times, directory, findings),
        // The check in `data_directory` reports that another user owns it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        Err(error) => findings.remark(
            ABOUT,
            format!(
                "nothing can be written to {}: {error}; repair that first",
                directory.display()
            ),
        ),
    }
}

/// Returns why data are not safe on a kind of file system, and what to do. `None` if no risk is known.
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

fn check_free_space(directory: &Path, findings: &mut Findings) {
    let Ok(disk) = rustix::fs::statvfs(directory) else {
        return;
    };

    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    findings.fact(ABOUT, format!("{} are free", ByteSize(free)));

    if free < FREE_BYTES_MIN {
        findings.remark(
            ABOUT,
            format!(
                "only {} are free at {}, and a server takes no new work on a full disk: make room",
                ByteSize(free),
                directory.display()
            ),
        );
    }
}

/// Removes a file when it is dropped.
struct ScratchFile<'a>(&'a Path);

impl Drop for ScratchFile<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.0);
    }
}

/// Times small synced writes to a temporary file in `directory`. Returns the times in ascending order.
fn time_syncs(directory: &Path) -> io::Result<Vec<Duration>> {
    let path = directory.join(format!(".mainstay-doctor-{}", std::process::id()));
    let mut file: File = OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&path)?;
    let _scratch = ScratchFile(&path);

    let began = Instant::now();
    let mut times = Vec::new();
    while times.len() < SYNC_COUNT_MAX && began.elapsed() < SYNC_TIME_MAX {
        let before = Instant::now();
        file.write_all(&SAMPLE_WRITE)?;
        file.sync_data()?;
        times.push(before.elapsed());
    }

    times.sort_unstable();
    Ok(times)
}

/// Reports the median and the worst of `times`, which must be sorted.
fn judge(times: &[Duration], directory: &Path, findings: &mut Findings) {
    let (Some(median), Some(worst)) = (times.get(times.len() / 2), times.last()) else {
        return;
    };

    let ms = |time: &Duration| format!("{:.1} ms", time.as_secs_f64() * 1_000.0);
    findings.fact(
        ABOUT,
        format!("an fsync takes {}, at worst {}", ms(median), ms(worst)),
    );

    if *median > SLOW_SYNC {
        findings.remark(
            ABOUT,
            format!(
                "an fsync takes {} at {}, and every change waits for one: choose a faster disk, as a local SSD, or see what else writes there",
                ms(median),
                directory.display()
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
