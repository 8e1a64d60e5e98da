//! The object format of an archive: a text header, followed by blocks of rows or commands.
//!
//! ```text
//! # mainstay archive, checksum 3f…    of everything behind this line
//! # signed 9a…                        only with a key: the text behind this line, by HMAC
//! format = 1 …                        TOML, up to a zero byte
//! blocks                              each after its length in four bytes; LZ4, then encrypted if there is a key
//! ```
//!
//! Each object has a salt, and so keys, of its own. In a block, the number of a group comes first.

use std::path::Path;

use bytes::{BufMut, Bytes};
use mainstay_base::features;
use mainstay_consensus::rows;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::encryption::{Cipher, Key, KeyInfo};
use crate::manifest::checksum;
use crate::{Problem, write};

const FORMAT: u32 = 1;
const HEAD: &str = "# mainstay archive, checksum ";
const SIGNED: &str = "# signed ";
/// A block has about a megabyte, or one large row.
const BLOCK_MAX: usize = 256 << 20;
/// The group in the nonce of every block. Blocks are numbered across the whole object, and their
/// real group is inside the encrypted bytes.
const NO_GROUP: u32 = 0;

/// Rows, or commands by their indexes, of one group: as [`mainstay_consensus::rows`] reads them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The number of the group.
    pub group: u32,
    /// The encoded rows or commands.
    pub rows: Bytes,
}

/// The header of every object.
#[derive(Serialize, Deserialize)]
struct Head<T> {
    format: u32,
    /// Which release wrote it.
    release: String,
    /// The feature level of what it holds.
    level: u32,
    blocks: u64,
    sealed: Option<KeyInfo>,
    content: T,
}

/// The fields of a header that say whether this release can read the object.
#[derive(Deserialize)]
struct Version {
    format: u32,
    release: String,
    level: u32,
}

/// An object that was read. Its checksum was right.
#[derive(Debug)]
pub struct Object<T> {
    /// The part of the header that is specific to this kind of object.
    pub content: T,
    /// The feature level of what it holds.
    pub level: u32,
    /// The release that wrote it.
    pub release: String,
    /// Its checksum.
    pub sum: String,
    /// The key that it needs.
    pub sealed: Option<KeyInfo>,
    /// How many blocks the header announces.
    block_count: u64,
    /// The blocks as they are stored: compressed, and perhaps encrypted.
    blocks: Bytes,
}

/// Encodes an object with `content` in its header. `level` is the feature level that a reader must support. With a
/// key, the header is signed and the blocks are encrypted. Returns the object's bytes and its checksum.
pub fn write(
    content: &impl Serialize,
    level: u32,
    blocks: &[Block],
    key: Option<&Key>,
) -> Result<(Bytes, String), Problem> {
    // `sealed` is what the header records about the encryption, such as the name of the key.
    let (sealed, cipher) = key.map(Key::begin).transpose()?.unzip();
    let head = Head {
        format: FORMAT,
        release: env!("CARGO_PKG_VERSION").to_owned(),
        level,
        blocks: blocks.len() as u64,
        sealed,
        content,
    };
    let mut text = toml::to_string(&head)
        .map_err(|_| Problem::Incomplete("cannot serialise the object's header"))?;
    if let Some(cipher) = &cipher {
        text = format!("{SIGNED}{}\n{text}", cipher.sign(&text));
    }

    let estimated_block_bytes: usize = blocks.iter().map(|block| block.rows.len() / 2).sum();
    let mut body = Vec::with_capacity(text.len() + 1 + estimated_block_bytes);
    body.put_slice(text.as_bytes());
    body.put_u8(0);

    for (number, Block { group, rows }) in (0..).zip(blocks) {
        let plain = [&group.to_be_bytes()[..], rows].concat();
        let mut block =
            write::pack(&plain).map_err(|_| Problem::Incomplete("a part is too large"))?;
        if let Some(cipher) = &cipher {
            cipher.encrypt(NO_GROUP, number, &mut block)?;
        }
        let length =
            u32::try_from(block.len()).map_err(|_| Problem::Incomplete("a part is too large"))?;
        body.put_u32(length);
        body.put_slice(&block);
    }

    let sum = checksum(xxh3_64(&body));
    let object = [format!("{HEAD}{sum}\n").as_bytes(), &body].concat();
    Ok((object.into(), sum))
}

/// Checks an object's checksum, and its signature if `key` is given, and decodes its header. The
/// blocks stay encoded until [`Object::blocks`] is called. `path` names the object in errors.
pub fn read<T: DeserializeOwned>(
    path: &Path,
    object: &Bytes,
    key: Option<&Key>,
) -> Result<Object<T>, Problem> {
    read_up_to_level(path, object, key, features::NEWEST)
}

/// Checks an object's checksum and parses its header. If it is encrypted and a key is given, also checks its
/// signature. The blocks stay encoded. Unlike [`read`], it accepts content up to the feature level `newest`.
pub fn read_up_to_level<T: DeserializeOwned>(
    path: &Path,
    object: &Bytes,
    key: Option<&Key>,
    newest: u32,
) -> Result<Object<T>, Problem> {
    let damaged = |reason: &str| Problem::damaged(path, reason);

    let first_line_end = object
        .iter()
        .position(|byte| *byte == b'\n')
        .ok_or_else(|| damaged("its checksum is wrong"))?;
    let body = object.slice(first_line_end + 1..);
    let sum = checksum(xxh3_64(&body));
    if object.slice(..first_line_end) != format!("{HEAD}{sum}") {
        return Err(damaged("its checksum is wrong"));
    }

    let header_end = body
        .iter()
        .position(|byte| *byte == 0)
        .ok_or_else(|| damaged("it ends too early"))?;
    let text =
        std::str::from_utf8(&body[..header_end]).map_err(|_| damaged("it is not valid UTF-8"))?;

    // Read the version first, because a later release may have changed the other fields.
    let unreadable = |error: toml::de::Error| Problem::damaged(path, error.message().to_owned());
    let Version {
        format,
        release,
        level,
    } = toml::from_str(text).map_err(unreadable)?;
    if format > FORMAT || level > newest {
        return Err(Problem::TooNew {
            path: path.to_owned(),
            release,
        });
    }

    let Head {
        blocks: block_count,
        sealed,
        content,
        ..
    } = toml::from_str(text).map_err(unreadable)?;
    if let Some(cipher) = cipher_of(path, sealed.as_ref(), key)? {
        let signed = text
            .strip_prefix(SIGNED)
            .and_then(|text| text.split_once('\n'));
        if signed.is_none_or(|(signature, text)| cipher.sign(text) != signature) {
            return Err(damaged(
                "its signature is invalid, so it was modified without the key",
            ));
        }
    }

    Ok(Object {
        content,
        level,
        release,
        sum,
        sealed,
        block_count,
        blocks: body.slice(header_end + 1..),
    })
}

/// The cipher of an object, or `None` without a key. A key for an unencrypted object is an error.
fn cipher_of(
    path: &Path,
    sealed: Option<&KeyInfo>,
    key: Option<&Key>,
) -> Result<Option<Cipher>, Problem> {
    match (sealed, key) {
        (_, None) => Ok(None),
        (None, Some(_)) => Err(Problem::NotSealed(path.to_owned())),
        (Some(sealed), Some(key)) => key.open(path, sealed).map(Some),
    }
}

impl<T> Object<T> {
    /// Its blocks, decrypted and decompressed.
    pub fn blocks(&self, path: &Path, key: Option<&Key>) -> Result<Vec<Block>, Problem> {
        let cipher = cipher_of(path, self.sealed.as_ref(), key)?;
        if let (Some(sealed), None) = (&self.sealed, &cipher) {
            return Err(Problem::NeedsKey {
                path: path.to_owned(),
                key: sealed.key.clone(),
            });
        }

        let damaged = || Problem::damaged(path, "a part of it cannot be read");
        let mut rest = self.blocks.clone();
        let mut blocks = Vec::new();
        while !rest.is_empty() {
            let length = u32::from_be_bytes(*rest.first_chunk().ok_or_else(damaged)?) as usize;
            let block = rest.get(4..4 + length).ok_or_else(damaged)?.to_vec();
            rest = rest.slice(4 + length..);

            let decrypted = match &cipher {
                Some(cipher) => cipher.decrypt(NO_GROUP, blocks.len() as u64, block),
                None => Some(block),
            };
            let unpacked = decrypted.and_then(|block| write::unpack(&block, BLOCK_MAX));
            let plain = Bytes::from(unpacked.ok_or_else(damaged)?);

            let group = u32::from_be_bytes(*plain.first_chunk().ok_or_else(damaged)?);
            blocks.push(Block {
                group,
                rows: plain.slice(4..),
            });
        }

        if blocks.len() as u64 == self.block_count {
            Ok(blocks)
        } else {
            Err(damaged())
        }
    }
}

impl Block {
    /// Its rows with their keys.
    pub fn pairs(&self, path: &Path) -> Result<Vec<(Vec<u8>, Bytes)>, Problem> {
        rows(self.rows.clone()).map_err(|_| Problem::damaged(path, "a part of it cannot be read"))
    }

    /// Its commands with their indexes.
    pub fn commands(&self, path: &Path) -> Result<Vec<(u64, Bytes)>, Problem> {
        let index = |(key, command): (Vec<u8>, Bytes)| {
            Some((u64::from_be_bytes(key.try_into().ok()?), command))
        };
        let commands: Option<Vec<_>> = self.pairs(path)?.into_iter().map(index).collect();
        commands.ok_or_else(|| Problem::damaged(path, "a part of it cannot be read"))
    }
}
