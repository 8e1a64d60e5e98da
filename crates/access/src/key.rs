//! API key format: `mainstay_ID_SECRET`, with a checksum at the end.
//!
//! The prefix lets secret scanners find leaked keys, and the checksum detects typos without a lookup. The server stores
//! only the secret's SHA-256: slow hashes protect weak passwords, and 256 random bits need none.

use std::fmt;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

const PREFIX: &str = "mainstay_";
const ID_LENGTH: usize = 12;
const SECRET_LENGTH: usize = 43;
const CHECKSUM_LENGTH: usize = 6;
const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// A parsed or generated API key.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKey {
    id: String,
    secret: String,
}

/// Why a string is not an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyProblem {
    /// The prefix is missing.
    NoKey,
    /// Wrong length or characters: it was truncated, or pasted with extra text.
    Damaged,
    /// The checksum does not match.
    Mistyped,
}

impl fmt::Display for KeyProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoKey => "it does not begin with mainstay_",
            Self::Damaged => "it is truncated, or was pasted with extra text",
            Self::Mistyped => "its checksum does not match, so a character is wrong",
        })
    }
}

/// Whether a bearer token has the prefix of an API key.
#[must_use]
pub fn is_api_key(text: &str) -> bool {
    text.starts_with(PREFIX)
}

/// The stored hash of a secret.
#[must_use]
pub fn hash_of_secret(secret: &str) -> [u8; 32] {
    Sha256::digest(secret.as_bytes()).into()
}

impl ApiKey {
    /// A new secret for an existing id, for key rotation. `random` must be cryptographically secure.
    #[must_use]
    pub fn with_id(id: &str, random: [u128; 2]) -> Self {
        // A `u128` fills up to 22 digits in base 62.
        let secret = digits(random[0], 22) + &digits(random[1], SECRET_LENGTH - 22);
        Self {
            id: id.to_owned(),
            secret,
        }
    }

    /// Generates a key. `random` must be cryptographically secure.
    #[must_use]
    pub fn new(random: [u128; 3]) -> Self {
        Self::with_id(&digits(random[2], ID_LENGTH), [random[0], random[1]])
    }

    /// Parses a key.
    ///
    /// # Errors
    /// If the text is not a well-formed key.
    pub fn parse(text: &str) -> Result<Self, KeyProblem> {
        let rest = text.strip_prefix(PREFIX).ok_or(KeyProblem::NoKey)?;
        let (id, rest) = rest.split_once('_').ok_or(KeyProblem::Damaged)?;

        let is_base_62 = |text: &str| text.bytes().all(|byte| DIGITS.contains(&byte));
        let has_right_lengths =
            id.len() == ID_LENGTH && rest.len() == SECRET_LENGTH + CHECKSUM_LENGTH;
        if !is_base_62(rest) || !is_base_62(id) || !has_right_lengths {
            return Err(KeyProblem::Damaged);
        }

        let (secret, sum) = rest.split_at(SECRET_LENGTH);
        if checksum(id, secret) != sum {
            return Err(KeyProblem::Mistyped);
        }

        Ok(Self {
            id: id.to_owned(),
            secret: secret.to_owned(),
        })
    }

    /// The public id, by which its record is looked up.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The stored hash of its secret.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        hash_of_secret(&self.secret)
    }

    /// Compares with a stored hash in constant time.
    #[must_use]
    pub fn matches(&self, hash: &[u8]) -> bool {
        self.hash().ct_eq(hash).into()
    }

    /// The full key including its secret, shown to its owner once.
    #[must_use]
    pub fn reveal(&self) -> String {
        format!(
            "{PREFIX}{}_{}{}",
            self.id,
            self.secret,
            checksum(&self.id, &self.secret)
        )
    }
}

/// Redacts the secret.
impl fmt::Debug for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}_…", self.id)
    }
}

/// The checksum at the end of a key: the first 8 bytes of the SHA-256 of `ID_SECRET`, as a number, cut to its last digits in base 62.
fn checksum(id: &str, secret: &str) -> String {
    let digest = Sha256::digest(format!("{id}_{secret}").as_bytes());
    let number = digest
        .iter()
        .take(8)
        .fold(0_u128, |number, byte| (number << 8) | u128::from(*byte));
    digits(number, CHECKSUM_LENGTH)
}

/// The last digits of a number in base 62.
fn digits(mut number: u128, count: usize) -> String {
    let mut text = vec![b'0'; count];
    for place in text.iter_mut().rev() {
        *place = DIGITS[(number % 62) as usize];
        number /= 62;
    }
    text.into_iter().map(char::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_round_trips() {
        let key = ApiKey::new([u128::MAX, 1 << 127, 7]);
        let text = key.reveal();
        assert_eq!(
            text.len(),
            PREFIX.len() + ID_LENGTH + 1 + SECRET_LENGTH + CHECKSUM_LENGTH
        );
        assert_eq!(ApiKey::parse(&text), Ok(key.clone()));
        assert!(key.matches(&key.hash()) && !key.matches(&[0; 32]) && !key.matches(b""));
        assert!(!format!("{key:?}").contains(&key.secret));
        let next = ApiKey::with_id(key.id(), [1, 2]);
        assert!(next.id() == key.id() && !next.matches(&key.hash()));
    }

    #[test]
    fn truncation_and_typos_are_distinguished() {
        let text = ApiKey::new([1, 2, 3]).reveal();
        assert_eq!(ApiKey::parse("eyJhbGciOi"), Err(KeyProblem::NoKey));
        assert_eq!(ApiKey::parse(&text[..40]), Err(KeyProblem::Damaged));
        assert_eq!(ApiKey::parse(&format!("{text} ")), Err(KeyProblem::Damaged));
        let last = if text.ends_with('0') { '1' } else { '0' };
        assert_eq!(
            ApiKey::parse(&format!("{}{last}", &text[..text.len() - 1])),
            Err(KeyProblem::Mistyped)
        );
    }
}
