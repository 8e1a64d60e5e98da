//! Stateless sessions in encrypted cookies, which the browser can neither read nor change. Logins in progress use them
//! too.
//!
//! A cookie is sealed with AES-256-GCM under a cluster-wide secret, so any node can open it and the server stores
//! nothing per session. Its purpose is the associated data, so a cookie of one kind cannot be used as another.

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstay_access::{Caller, CallerKind, Grant};
use mainstay_base::time::NANOS_PER_DAY;
use mainstay_base::{Duration, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The length of a secret in bytes, which is that of an AES-256 key.
pub const SECRET_LENGTH: usize = 32;
/// A secret is rotated after this time.
const ROTATE_AFTER: Duration = Duration::from_nanos(NANOS_PER_DAY);
/// A secret still decrypts until this age, by which every session that it sealed has expired.
const RETIRE_AFTER: Duration = Duration::from_secs(36 * 3600);
/// The absolute timeout of a session.
const ABSOLUTE_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// The idle timeout of a session.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Granularity of the last-used time. A finer one would set a new cookie on every page.
const RENEW_AFTER: Duration = Duration::from_secs(60);
/// Tolerated clock skew between nodes.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

/// The kind of a sealed cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A session.
    Session,
    /// An OIDC login in progress.
    Login,
}

impl Purpose {
    /// The associated data that binds a cookie to its purpose.
    fn name(self) -> &'static [u8] {
        match self {
            Self::Session => b"mainstay session",
            Self::Login => b"mainstay login",
        }
    }
}

/// Generates a secret; `None` if the system's random number generator fails.
#[must_use]
pub fn new_secret() -> Option<[u8; SECRET_LENGTH]> {
    let mut secret = [0; SECRET_LENGTH];
    rand::fill(&mut secret).ok()?;
    Some(secret)
}

/// Whether a secret that was created at `since` may still encrypt. If not, it is due for rotation.
#[must_use]
pub fn may_seal(since: Timestamp, now: Timestamp) -> bool {
    now - since < ROTATE_AFTER
}

/// Whether a secret that was created at `since` may still decrypt.
#[must_use]
pub fn may_open(since: Timestamp, now: Timestamp) -> bool {
    now - since < RETIRE_AFTER
}

/// Encrypts and authenticates `content`, and returns the ciphertext followed by the nonce in URL-safe base64. `None` if
/// the secret has the wrong length or the random number generator fails.
#[must_use]
pub fn seal(secret: &[u8], purpose: Purpose, content: &impl Serialize) -> Option<String> {
    let key = RandomizedNonceKey::new(&AES_256_GCM, secret).ok()?;
    let mut sealed = serde_json::to_vec(content).ok()?;
    let nonce = key
        .seal_in_place_append_tag(Aad::from(purpose.name()), &mut sealed)
        .ok()?;
    sealed.extend_from_slice(nonce.as_ref());
    Some(URL_SAFE_NO_PAD.encode(sealed))
}

/// Decrypts a cookie; `None` unless it was sealed with this secret and purpose.
#[must_use]
pub fn open<T: DeserializeOwned>(secret: &[u8], purpose: Purpose, text: &str) -> Option<T> {
    let key = RandomizedNonceKey::new(&AES_256_GCM, secret).ok()?;
    let mut sealed = URL_SAFE_NO_PAD.decode(text).ok()?;
    let nonce = sealed.split_off(sealed.len().checked_sub(NONCE_LEN)?);
    let nonce = Nonce::try_assume_unique_for_key(&nonce).ok()?;
    let content = key
        .open_in_place(nonce, Aad::from(purpose.name()), &mut sealed)
        .ok()?;
    serde_json::from_slice(content).ok()
}

/// The content of a session cookie. Nodes of different releases read it, so the field names are fixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The name of the caller's [`CallerKind`].
    kind: String,
    name: String,
    /// The display name, if `name` is an opaque id.
    #[serde(default)]
    shown: String,
    /// Empty for a login with an API key, whose record has the grants.
    grants: Vec<String>,
    key_id: String,
    /// A prefix of the hash of the key's secret, so that the session ends when that secret is rotated out.
    key_proof: Vec<u8>,
    /// When the user logged in, which starts the absolute timeout.
    since_ns: i64,
    /// When the session was last used, which starts the idle timeout.
    seen_ns: i64,
    /// When the credentials expire; 0 if only the session's timeouts apply.
    until_ns: i64,
    /// The session's CSRF token.
    form_secret: String,
}

/// Bytes of a key's hash that a session keeps.
const PROOF_LENGTH: usize = 16;
/// Maximum characters of a display name.
const DISPLAY_NAME_MAX: usize = 100;

impl Session {
    /// Starts a session. `form_secret`, its CSRF token, must be random.
    #[must_use]
    pub fn begin(caller: &Caller, form_secret: String, now: Timestamp) -> Self {
        let now = now.as_nanos();
        Self {
            kind: caller.kind.name().into(),
            name: caller.name.clone(),
            shown: String::new(),
            grants: without_covered(&caller.grants)
                .iter()
                .map(ToString::to_string)
                .collect(),
            key_id: String::new(),
            key_proof: Vec::new(),
            since_ns: now,
            seen_ns: now,
            until_ns: caller.until.map_or(0, Timestamp::as_nanos),
            form_secret,
        }
    }

    /// Binds the session to an API key: it has the key's roles and ends with the key. `hash` is that of the key's
    /// secret, or empty if unknown.
    #[must_use]
    pub fn of_key(self, id: &str, hash: &[u8]) -> Self {
        let key_proof = hash.iter().take(PROOF_LENGTH).copied().collect();
        Self {
            grants: Vec::new(),
            key_id: id.into(),
            key_proof,
            ..self
        }
    }

    /// Sets the display name.
    #[must_use]
    pub fn with_display_name(self, name: &str) -> Self {
        Self {
            shown: name.chars().take(DISPLAY_NAME_MAX).collect(),
            ..self
        }
    }

    /// The name to display.
    #[must_use]
    pub fn display_name(&self) -> &str {
        if self.shown.is_empty() {
            &self.name
        } else {
            &self.shown
        }
    }

    /// The session's caller. For an API key, the grants must be filled in from its record.
    #[must_use]
    pub fn caller(&self) -> Caller {
        let until = Some(self.until_ns)
            .filter(|until| *until != 0)
            .map(Timestamp::from_nanos);
        Caller {
            kind: kind_of(&self.kind),
            name: self.name.clone(),
            key_id: self.key_id.clone(),
            grants: self
                .grants
                .iter()
                .filter_map(|grant| grant.parse().ok())
                .collect(),
            until,
        }
    }

    /// The id of the API key with which the user logged in; empty for other logins.
    #[must_use]
    pub fn key_id(&self) -> &str {
        &self.key_id
    }

    /// Whether the user logged in with the API key secret that has this hash. It is true for every hash if the session
    /// was bound to the key without one.
    #[must_use]
    pub fn came_from(&self, hash: &[u8]) -> bool {
        hash.starts_with(&self.key_proof)
    }

    /// The session's CSRF token.
    #[must_use]
    pub fn csrf_token(&self) -> &str {
        &self.form_secret
    }

    /// Whether the session has expired, or was revoked by ending its user's sessions from before `ended_before`.
    #[must_use]
    pub fn is_expired_or_revoked(&self, now: Timestamp, ended_before: Option<Timestamp>) -> bool {
        let since = Timestamp::from_nanos(self.since_ns);
        let seen = Timestamp::from_nanos(self.seen_ns);

        let has_timed_out = now - since >= ABSOLUTE_TIMEOUT || now - seen >= IDLE_TIMEOUT;
        // A node whose clock is far ahead would otherwise issue sessions that outlast the timeouts.
        let is_from_future = since - now > CLOCK_SKEW_MAX;
        let have_credentials_expired =
            self.until_ns != 0 && now >= Timestamp::from_nanos(self.until_ns);
        let is_revoked = ended_before.is_some_and(|before| since < before);

        has_timed_out || is_from_future || have_credentials_expired || is_revoked
    }

    /// The session with a new last-used time, if the cookie is due for renewal.
    #[must_use]
    pub fn seen(&self, now: Timestamp) -> Option<Self> {
        let is_due = now - Timestamp::from_nanos(self.seen_ns) >= RENEW_AFTER;
        is_due.then(|| Self {
            seen_ns: now.as_nanos(),
            ..self.clone()
        })
    }
}

/// Parses a caller kind as records and responses name it. An unknown name is [`CallerKind::Anonymous`].
#[must_use]
pub fn kind_of(name: &str) -> CallerKind {
    let kinds = [
        CallerKind::Key,
        CallerKind::Jwt,
        CallerKind::Certificate,
        CallerKind::Local,
        CallerKind::Cluster,
    ];
    kinds
        .into_iter()
        .find(|kind| kind.name() == name)
        .unwrap_or(CallerKind::Anonymous)
}

/// Drops grants that others cover, since a cookie has little room.
fn without_covered(grants: &[Grant]) -> Vec<&Grant> {
    let mut uncovered: Vec<&Grant> = Vec::new();
    for grant in grants {
        if !uncovered.iter().any(|other| other.covers(grant)) {
            uncovered.retain(|other| !grant.covers(other));
            uncovered.push(grant);
        }
    }
    uncovered
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_nanos(1_800_000_000_000_000_000);

    fn after(seconds: i64) -> Timestamp {
        NOW + Duration::from_secs(seconds)
    }

    fn caller(grants: &[&str], until: Option<Timestamp>) -> Caller {
        let grants = grants.iter().map(|grant| grant.parse().unwrap()).collect();
        Caller {
            grants,
            until,
            ..Caller::admin(CallerKind::Jwt, "ada")
        }
    }

    #[test]
    fn only_the_same_secret_and_purpose_open() {
        let (secret, other) = (new_secret().unwrap(), new_secret().unwrap());
        let text = seal(&secret, Purpose::Session, &"who").unwrap();
        assert_ne!(
            Some(&text),
            seal(&secret, Purpose::Session, &"who").as_ref(),
            "each has a nonce of its own"
        );
        assert_eq!(
            open::<String>(&secret, Purpose::Session, &text).as_deref(),
            Some("who")
        );
        assert_eq!(open::<String>(&other, Purpose::Session, &text), None);
        assert_eq!(open::<String>(&secret, Purpose::Login, &text), None);
        for place in 0..text.len() {
            let changed = if text.as_bytes()[place] == b'A' {
                "B"
            } else {
                "A"
            };
            let changed = [&text[..place], changed, &text[place + 1..]].concat();
            // The last letter has bits that mean nothing; a text with others of them is refused as well.
            assert_eq!(
                open::<String>(&secret, Purpose::Session, &changed),
                None,
                "{place}"
            );
        }
        for odd in ["", "A", "AAAA", "ü", "=="] {
            assert_eq!(
                open::<String>(&secret, Purpose::Session, odd),
                None,
                "{odd}"
            );
        }
        assert_eq!(seal(b"short", Purpose::Session, &"who"), None);
    }

    #[test]
    fn a_session_keeps_its_caller() {
        let ada = caller(
            &["a:read", "a:write", "b*:read", "a:write", "bc:read"],
            Some(after(60)),
        );
        let session = Session::begin(&ada, "f".into(), NOW);
        let uncovered = Caller {
            grants: vec!["a:write".parse().unwrap(), "b*:read".parse().unwrap()],
            ..ada
        };
        assert_eq!(session.caller(), uncovered);
        let of_key = session.of_key("id", &[7; 32]);
        assert!(of_key.caller().grants.is_empty() && of_key.caller().key_id == "id");
        assert!(
            of_key.came_from(&[7; 32]) && !of_key.came_from(&[8; 32]) && !of_key.came_from(b"")
        );
    }

    #[test]
    fn a_session_expires_or_is_revoked() {
        let session = Session::begin(&caller(&["a:read"], None), String::new(), NOW);
        assert!(
            !session.is_expired_or_revoked(after(3599), None)
                && session.is_expired_or_revoked(after(3600), None),
            "nothing was asked"
        );
        let mut used = session.clone();
        for minute in 1..720 {
            used = used.seen(after(minute * 60)).unwrap();
            assert!(!used.is_expired_or_revoked(after(minute * 60 + 59), None));
            assert_eq!(used.seen(after(minute * 60 + 59)), None);
        }
        assert!(
            used.is_expired_or_revoked(after(12 * 3600), None),
            "twelve hours are over"
        );
        assert!(
            session.is_expired_or_revoked(after(-301), None),
            "it comes from the future"
        );
        assert!(
            session.is_expired_or_revoked(after(1), Some(after(1)))
                && !session.is_expired_or_revoked(after(1), Some(NOW))
        );
        let short = Session::begin(&caller(&[], Some(after(60))), String::new(), NOW);
        assert!(
            !short.is_expired_or_revoked(after(59), None)
                && short.is_expired_or_revoked(after(60), None),
            "the credentials expired"
        );
    }

    #[test]
    fn a_secret_opens_for_longer_than_it_seals() {
        assert!(may_seal(NOW, after(86_399)) && !may_seal(NOW, after(86_400)));
        assert!(may_open(NOW, after(36 * 3600 - 1)) && !may_open(NOW, after(36 * 3600)));
    }
}
