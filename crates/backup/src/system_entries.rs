//! Files and folders that file systems, NAS devices, desktops and storage consoles create by themselves.

const NAMES: &[&str] = &[
    "lost+found",
    ".snapshot",
    ".snapshots",
    "~snapshot",
    "#snapshot",
    ".zfs",
    "#recycle",
    ".recycle",
    "@eaDir",
    "@Recycle",
    "@Recently-Snapshot",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Thumbs.db",
    "desktop.ini",
    ".DS_Store",
    ".fseventsd",
    ".Spotlight-V100",
    ".bzEmpty",
    ".keep",
];

/// Whether a file or folder of this name is one that a system creates by itself, such as
/// `lost+found`. A directory that has only such entries counts as empty.
#[must_use]
pub fn is_system_entry(name: &str) -> bool {
    name.starts_with(".Trash") || NAMES.iter().any(|known| known.eq_ignore_ascii_case(name))
}
