//! Authenticated encryption of backups (AES-256-GCM, HKDF, HMAC-SHA256) with the secret in a key file.
//!
//! Two keys are derived from it for each backup, with a random salt: one for the rows, by AES-256-GCM, and one that
//! signs the manifest. The number of a block is its nonce, so blocks cannot change places; the manifest says how many
//! there must be.

use mainstay_base::text::hex;
use std::fs;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac, rand};
use serde::{Deserialize, Serialize};

use crate::{Problem, key_spellings};

/// A secret with fewer characters can be guessed.
const SECRET_LENGTH_MIN: usize = 32;
const SALT_LENGTH: usize = 16;
/// Bytes of a key's name.
const NAME_LENGTH: usize = 4;

/// The secret of a key file, from which the keys of each backup are derived.
#[derive(Clone)]
pub struct Key(Vec<u8>);

/// What the manifest says of the key that a backup needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInfo {
    /// The name of the key.
    pub key: String,
    /// The random salt with which the keys of this backup are derived.
    pub salt: String,
}

impl Key {
    /// Reads the key, which is everything in the file but white space around it.
    ///
    /// # Errors
    /// If it cannot be read, or is too short to be safe.
    pub fn read(path: &Path) -> Result<Self, Problem> {
        let content = fs::read(path).map_err(Problem::at(path))?;
        let secret = content.trim_ascii();
        if secret.len() < SECRET_LENGTH_MIN {
            return Err(Problem::ShortKey(path.to_path_buf()));
        }
        Ok(Self(secret.to_vec()))
    }

    /// A fingerprint that tells keys apart. It reveals nothing about the secret.
    #[must_use]
    pub fn name(&self) -> String {
        let tag = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, &self.0),
            b"mainstay backup: name",
        );
        hex(tag.as_ref().get(..NAME_LENGTH).unwrap_or_default())
    }

    /// Returns this key, or the variant of it in another encoding or with other line ends, whose
    /// fingerprint is `name`. `None` if `name` belongs to a different key.
    pub(crate) fn named(&self, name: &str) -> Option<Self> {
        if self.name() == name {
            return Some(Self(self.0.clone()));
        }

        key_spellings::of(&self.0)
            .into_iter()
            .map(Self)
            .find(|key| key.name() == name)
    }

    /// Derives the cipher of an existing backup or object. Fails if it was encrypted with another
    /// key; `path` only names it in that error.
    pub(crate) fn open(&self, path: &Path, sealed: &KeyInfo) -> Result<Cipher, Problem> {
        let wrong_key = || Problem::OtherKey {
            path: path.to_owned(),
            key: sealed.key.clone(),
            given: self.name(),
        };
        let key = self.named(&sealed.key).ok_or_else(wrong_key)?;
        Cipher::of(&key, sealed)
    }

    /// Draws a salt for a new backup or object. Returns what its header must record, and its cipher.
    pub(crate) fn begin(&self) -> Result<(KeyInfo, Cipher), Problem> {
        let mut salt = [0; SALT_LENGTH];
        rand::fill(&mut salt).map_err(|_| Problem::Encryption)?;

        let sealed = KeyInfo {
            key: self.name(),
            salt: hex(&salt),
        };
        let cipher = Cipher::of(self, &sealed)?;
        Ok((sealed, cipher))
    }
}

/// The keys of one backup.
pub(crate) struct Cipher {
    rows: LessSafeKey,
    manifest: hmac::Key,
}

impl Cipher {
    /// Derives the keys of a backup from the secret and the backup's salt. The caller has checked
    /// that `key` is the one that `sealed` names.
    fn of(key: &Key, sealed: &KeyInfo) -> Result<Self, Problem> {
        let master = hkdf::Salt::new(hkdf::HKDF_SHA256, sealed.salt.as_bytes()).extract(&key.0);
        let rows = master
            .expand(&[b"mainstay backup: rows"], &AES_256_GCM)
            .map_err(|_| Problem::Encryption)?;
        let manifest = master
            .expand(&[b"mainstay backup: manifest"], hmac::HMAC_SHA256)
            .map_err(|_| Problem::Encryption)?
            .into();

        Ok(Self {
            rows: LessSafeKey::new(UnboundKey::from(rows)),
            manifest,
        })
    }

    /// Encrypts a block in place. `group` and `number` form the nonce, so a pair of them must be used
    /// for only one block.
    pub fn encrypt(&self, group: u32, number: u64, block: &mut Vec<u8>) -> Result<(), Problem> {
        let sealed = self
            .rows
            .seal_in_place_append_tag(nonce(group, number), Aad::empty(), block);
        sealed.map_err(|_| Problem::Encryption)
    }

    /// Decrypts a block in place. `None` if it was modified, or was written at another position.
    pub fn decrypt(&self, group: u32, number: u64, mut block: Vec<u8>) -> Option<Vec<u8>> {
        let length = self
            .rows
            .open_in_place(nonce(group, number), Aad::empty(), &mut block)
            .ok()?
            .len();
        block.truncate(length);
        Some(block)
    }

    /// The signature of a manifest.
    pub fn sign(&self, text: &str) -> String {
        hex(hmac::sign(&self.manifest, text.as_bytes()).as_ref())
    }
}

fn nonce(group: u32, number: u64) -> Nonce {
    let mut bytes = [0; 12];
    let (of_group, of_block) = bytes.split_at_mut(4);
    of_group.copy_from_slice(&group.to_be_bytes());
    of_block.copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}
