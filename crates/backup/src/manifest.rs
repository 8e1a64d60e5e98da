//! The manifest: what a backup is of, and what its files must be.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use mainstay_api::admin::BackupPoint;
use mainstay_base::features;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::encryption::{Cipher, Key, KeyInfo};
use crate::{Problem, read};

/// The file name of the manifest.
pub const MANIFEST: &str = "manifest.toml";
/// The file name of the manifest while the backup is being written.
pub(crate) const NEW_MANIFEST: &str = "manifest.toml.new";
/// The version of the format of the files and the manifest. A release reads all versions up to its own.
const FORMAT: u32 = 1;
/// Begins the first line, which ends with the checksum of all others.
const HEAD: &str = "# mainstay backup, checksum ";
/// Begins the second line of an encrypted backup, which ends with the signature of those below.
const SIGNED: &str = "# signed ";

/// Describes a backup: its cluster, its restore point and its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// How the files are written.
    pub format: u32,
    /// Which release made it.
    pub release: String,
    /// The feature level of its rows.
    pub level: u32,
    /// The cluster that was backed up.
    pub cluster: String,
    /// The time of the restore point, in nanoseconds since 1970.
    pub taken_ns: i64,
    /// How long the write barrier delayed new work.
    pub stood_still_ms: u64,
    /// Shards of the cluster when it was founded.
    pub shards: u32,
    /// Replicas of each shard.
    pub replicas: u32,
    /// Which key it is encrypted with, if it is.
    pub sealed: Option<KeyInfo>,
    /// The metadata group and all shards.
    pub groups: Vec<GroupFile>,
}

/// The rows of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFile {
    /// Its number. 0 is the metadata group.
    pub group: u32,
    /// The last index of its log that the rows contain.
    pub applied: u64,
    /// How many rows.
    pub rows: u64,
    /// Bytes of the rows.
    pub unpacked: u64,
    /// The size of the file.
    pub bytes: u64,
    /// XXH3 of the file, in hexadecimal digits.
    pub xxh3: String,
}

impl GroupFile {
    /// The name of the file.
    #[must_use]
    pub fn name(&self) -> String {
        format!("group-{}", self.group)
    }
}

/// Formats a checksum as manifests and archive objects record it.
pub(crate) fn checksum(sum: u64) -> String {
    format!("{sum:016x}")
}

impl Manifest {
    /// The manifest of a new backup. The writer fills in the sizes and checksums of its files.
    pub(crate) fn of(point: &BackupPoint) -> Self {
        let of_group = |group: &mainstay_api::admin::BackupGroup| GroupFile {
            group: group.group,
            applied: group.applied,
            ..GroupFile::default()
        };
        Self {
            format: FORMAT,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            level: point.level,
            cluster: point.cluster_id.clone(),
            taken_ns: point.taken_ns,
            stood_still_ms: point.stood_still_ms,
            shards: point.shards,
            replicas: point.replicas,
            sealed: None,
            groups: point.groups.iter().map(of_group).collect(),
        }
    }

    /// Bytes of all files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.groups.iter().map(|group| group.bytes).sum()
    }

    /// Bytes of all rows.
    #[must_use]
    pub fn unpacked(&self) -> u64 {
        self.groups.iter().map(|group| group.unpacked).sum()
    }

    /// Persists the manifest atomically. `file` is the open [`NEW_MANIFEST`] of the directory, which is
    /// written, synced and renamed.
    pub(crate) fn write(
        &self,
        directory: &Path,
        file: &File,
        cipher: Option<&Cipher>,
    ) -> Result<(), Problem> {
        let path = directory.join(MANIFEST);
        let mut text =
            toml::to_string(self).map_err(|error| Problem::damaged(&path, error.to_string()))?;
        if let Some(cipher) = cipher {
            text = format!("{SIGNED}{}\n{text}", cipher.sign(&text));
        }
        let text = format!("{HEAD}{}\n{text}", checksum(xxh3_64(text.as_bytes())));

        let new_path = directory.join(NEW_MANIFEST);
        let write = || -> io::Result<()> {
            let mut file = file;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            fs::rename(&new_path, &path)?;
            File::open(directory)?.sync_all()
        };
        write().map_err(Problem::at(&path))
    }

    /// Reads the manifest of a backup that this release can use.
    ///
    /// # Errors
    /// If there is none, it is damaged, or of a later release.
    pub fn read(directory: &Path) -> Result<Self, Problem> {
        Self::read_signed(directory).map(|(manifest, _)| manifest)
    }

    /// Reads the manifest. If the backup is encrypted and `key` is given, also checks the signature
    /// and returns the cipher. A key for an unencrypted backup is an error.
    pub(crate) fn open(
        directory: &Path,
        key: Option<&Key>,
    ) -> Result<(Self, Option<Cipher>), Problem> {
        let (manifest, text) = Self::read_signed(directory)?;
        let cipher = match (&manifest.sealed, key) {
            (None, Some(_)) => return Err(Problem::NotSealed(directory.to_path_buf())),
            (Some(sealed), Some(key)) => Some(key.open(directory, sealed)?),
            (_, None) => None,
        };

        if let Some(cipher) = &cipher {
            let signed = text
                .strip_prefix(SIGNED)
                .and_then(|text| text.split_once('\n'));
            if signed.is_none_or(|(signature, text)| cipher.sign(text) != signature) {
                return Err(Problem::damaged(
                    &directory.join(MANIFEST),
                    "its signature is invalid, so it was modified without the key",
                ));
            }
        }

        Ok((manifest, cipher))
    }

    /// Reads the manifest and checks its checksum, but not its signature. Also returns the text below
    /// the checksum line, from which the caller can check the signature.
    fn read_signed(directory: &Path) -> Result<(Self, String), Problem> {
        let path = directory.join(MANIFEST);
        let text = match fs::read_to_string(&path) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                return Err(read::without_manifest(directory));
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(Problem::damaged(&path, "it is not valid UTF-8"));
            }
            read => read.map_err(Problem::at(&path))?,
        };

        let (head, rest) = text.split_once('\n').unwrap_or((&text, ""));
        if head.strip_prefix(HEAD) != Some(&checksum(xxh3_64(rest.as_bytes()))) {
            return Err(Problem::damaged(&path, "its checksum is wrong"));
        }

        // Read the version first, because a later release may have changed the other fields.
        let damaged = |error: toml::de::Error| Problem::damaged(&path, error.message().to_owned());
        let Head {
            format,
            level,
            release,
        } = toml::from_str(rest).map_err(damaged)?;
        if format > FORMAT || level > features::NEWEST {
            return Err(Problem::TooNew {
                path: directory.to_path_buf(),
                release,
            });
        }

        Ok((toml::from_str(rest).map_err(damaged)?, rest.to_owned()))
    }
}

/// The fields of a manifest that say whether this release can use the backup.
#[derive(Deserialize)]
struct Head {
    format: u32,
    level: u32,
    release: String,
}
