//! JWKS cache: the public keys with which identity providers sign their tokens.
//!
//! A source that fails keeps its last keys, so clients that already have a token are not locked out by an outage of the
//! provider.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, crypto};
use mainstay_base::sync::lock;
use mainstay_base::{Duration, Timestamp};
use mainstay_runtime::join_all;
use serde::Deserialize;
use serde_json::Value;

use crate::epoch::Epoch;
use crate::fetch::{Address, Fetcher, Problem};

/// Minimum interval between fetches of a source, however many unknown key ids arrive.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// How many keys of a source are used. Providers have a handful.
const KEYS_MAX: usize = 100;
/// Capacity of the negative cache of key ids.
const MISSING_KEY_IDS_MAX: usize = 1_000;

/// The parts of a JWS that signature verification needs.
pub(crate) struct SignedMessage<'a> {
    /// The `kid` header, if present.
    pub key: Option<&'a str>,
    pub algorithm: Algorithm,
    /// The signed text: the token's header and claims, as they were encoded.
    pub message: &'a str,
    pub signature: &'a str,
}

/// The result of signature verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verification {
    Valid,
    Invalid(String),
    /// No cached key has the token's key id.
    UnknownKey,
}

/// A public key and the algorithms allowed for it.
struct Key {
    id: Option<String>,
    algorithms: &'static [Algorithm],
    key: DecodingKey,
}

/// The JWKS sources of one or more identity providers.
pub struct KeySources {
    sources: Vec<Arc<Source>>,
    fetcher: Fetcher,
    refresh_interval: Duration,
    /// Single flight: held while fetching for an unknown key id, so concurrent callers share one fetch.
    fetching: tokio::sync::Mutex<()>,
    /// Negative cache of key ids that no source had. Their tokens are rejected without another fetch.
    missing_key_ids: Mutex<BTreeSet<String>>,
}

/// One JWKS document and its cached keys.
struct Source {
    /// The URL as it was configured.
    url: String,
    address: Address,
    /// Raised when keys change.
    epoch: Arc<Epoch>,
    state: Mutex<SourceState>,
}

/// The cached keys and fetch status of a source.
#[derive(Default)]
struct SourceState {
    /// `None` until the first successful fetch.
    keys: Option<Arc<Vec<Key>>>,
    /// The document that the keys were parsed from.
    content: bytes::Bytes,
    /// When the last fetch began.
    last_attempt: Option<Timestamp>,
    /// When the last successful fetch began.
    last_success: Option<Timestamp>,
    /// The error of the last fetch, if it failed.
    problem: Option<Problem>,
}

impl SourceState {
    /// Whether the last fetch succeeded. One that is still running or was cancelled has not.
    fn has_last_fetch_succeeded(&self) -> bool {
        self.last_success.is_some() && self.last_success == self.last_attempt
    }
}

/// Parses a JWKS. Keys that are not for signatures, or of an unsupported type, are skipped.
fn parse_jwks(content: &[u8]) -> Result<Vec<Key>, Problem> {
    #[derive(Deserialize)]
    struct Set {
        keys: Vec<Value>,
    }

    let set: Set = serde_json::from_slice(content)
        .map_err(|error| format!("is not a JWKS document: {error}"))?;
    let keys = set
        .keys
        .into_iter()
        .filter_map(|key| parse_jwk(&serde_json::from_value(normalized(key)).ok()?));
    let keys: Vec<Key> = keys.take(KEYS_MAX).collect();
    if keys.is_empty() {
        Err("has no supported signing key".into())
    } else {
        Ok(keys)
    }
}

/// Rewrites the numbers of a key as RFC 7518 requires. Some providers use padded or standard Base64, or keep the sign
/// byte of an RSA modulus. Coordinates have a fixed length, so their leading zeros stay.
fn normalized(mut key: Value) -> Value {
    for (name, is_integer) in [("n", true), ("e", true), ("x", false), ("y", false)] {
        let Some(Value::String(text)) = key.get_mut(name) else {
            continue;
        };
        let url_safe = text
            .trim_end_matches('=')
            .replace('+', "-")
            .replace('/', "_");
        let Ok(bytes) = URL_SAFE_NO_PAD.decode(url_safe) else {
            continue;
        };

        let zeros = if is_integer {
            bytes.iter().take_while(|byte| **byte == 0).count()
        } else {
            0
        };
        *text = URL_SAFE_NO_PAD.encode(&bytes[zeros..]);
    }
    key
}

/// Converts a JWK to a verification key; `None` if it is unsupported or not for signatures.
///
/// The key's type decides the allowed algorithms. Trusting the token's `alg` would allow algorithm confusion, such as
/// using a public key as an HMAC secret.
fn parse_jwk(key: &Jwk) -> Option<Key> {
    let type_algorithms: &[Algorithm] = match &key.algorithm {
        AlgorithmParameters::RSA(_) => &[
            Algorithm::RS256,
            Algorithm::RS384,
            Algorithm::RS512,
            Algorithm::PS256,
            Algorithm::PS384,
            Algorithm::PS512,
        ],
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
            &[Algorithm::ES256]
        }
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => {
            &[Algorithm::ES384]
        }
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
            &[Algorithm::EdDSA]
        }
        _ => return None,
    };

    let key_use = key.common.public_key_use.as_ref();
    if key_use.is_some_and(|key_use| *key_use != PublicKeyUse::Signature) {
        return None;
    }

    // A key that names an algorithm allows only that one.
    let algorithms = match key.common.key_algorithm {
        None => type_algorithms,
        Some(only) => {
            let only = Algorithm::try_from(only).ok()?;
            let index = type_algorithms
                .iter()
                .position(|algorithm| *algorithm == only)?;
            &type_algorithms[index..=index]
        }
    };
    Some(Key {
        id: key.common.key_id.clone(),
        algorithms,
        key: DecodingKey::from_jwk(key).ok()?,
    })
}

impl Source {
    /// Fetches the keys. If they changed, it raises the epoch, which counts changes of what authentication depends on.
    /// A failure keeps the cached keys, and is logged unless it repeats the previous one.
    async fn fetch(&self, fetcher: &Fetcher, now: Timestamp) {
        lock(&self.state).last_attempt = Some(now);
        let result = fetcher.get(&self.address).await.and_then(|content| {
            let keys = parse_jwks(&content).map_err(|problem| format!("{} {problem}", self.url))?;
            Ok((content, keys))
        });

        let mut state = lock(&self.state);
        match result {
            Ok((content, keys)) => {
                if state.problem.take().is_some() {
                    tracing::info!("fetching the JWKS {} works again", self.url);
                }
                state.last_success = Some(now);
                state.last_attempt = Some(now);

                if state.keys.is_none() || state.content != content {
                    state.keys = Some(Arc::new(keys));
                    state.content = content;
                    self.epoch.raise();
                }
            }
            Err(problem) => {
                if state.problem.as_ref() != Some(&problem) {
                    let consequence = match state.keys {
                        Some(_) => "the cached keys stay in use",
                        None => "no token can be verified until it succeeds",
                    };
                    tracing::warn!("fetching the JWKS failed: {problem}; {consequence}");
                }
                state.problem = Some(problem);
            }
        }
    }

    /// Whether the minimum interval since the last fetch has passed.
    fn may_fetch(&self, now: Timestamp) -> bool {
        // Setting the clock back also ends the interval.
        lock(&self.state).last_attempt.is_none_or(|last_attempt| {
            now < last_attempt || now - last_attempt >= FETCH_INTERVAL_MIN
        })
    }

    /// Whether a periodic refresh is due. It always is for a file, and after a fetch that failed or was cancelled.
    fn is_due(&self, now: Timestamp, refresh_interval: Duration) -> bool {
        let state = lock(&self.state);
        let is_stale = state.last_success.is_some_and(|last_success| {
            now < last_success || now - last_success >= refresh_interval
        });
        let is_file = matches!(self.address, Address::File(_));
        !state.has_last_fetch_succeeded() || is_stale || is_file
    }
}

impl KeySources {
    /// Creates sources for these URLs, without fetching. Those that are also in `previous` keep their cached keys.
    ///
    /// # Errors
    /// If a URL is invalid.
    pub fn new(
        addresses: &[String],
        fetcher: Fetcher,
        refresh_interval: Duration,
        epoch: &Arc<Epoch>,
        previous: Option<&Self>,
    ) -> Result<Self, Problem> {
        let source_for = |url: &String| {
            if let Some(existing) = previous
                .and_then(|previous| previous.sources.iter().find(|source| source.url == *url))
            {
                return Ok(existing.clone());
            }
            Ok(Arc::new(Source {
                url: url.clone(),
                address: Address::parse(url)?,
                epoch: epoch.clone(),
                state: Mutex::default(),
            }))
        };

        let sources = addresses
            .iter()
            .map(source_for)
            .collect::<Result<_, Problem>>()?;
        Ok(Self {
            sources,
            fetcher,
            refresh_interval,
            fetching: tokio::sync::Mutex::default(),
            missing_key_ids: Mutex::default(),
        })
    }

    /// Whether no source is configured.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    /// The URLs that are open to a man in the middle.
    pub fn insecure_urls(&self) -> impl Iterator<Item = &str> {
        let is_insecure = |source: &&Arc<Source>| matches!(&source.address, Address::Web(web) if web.is_insecure());
        self.sources
            .iter()
            .filter(is_insecure)
            .map(|source| source.url.as_str())
    }

    /// The errors of sources whose last fetch failed.
    pub fn problems(&self) -> Vec<Problem> {
        self.sources
            .iter()
            .filter_map(|source| lock(&source.state).problem.clone())
            .collect()
    }

    /// Refreshes the sources that are due. Call it every few seconds.
    pub async fn refresh(&self, now: Timestamp) {
        let due = self
            .sources
            .iter()
            .filter(|source| source.may_fetch(now) && source.is_due(now, self.refresh_interval));
        join_all(due.map(|source| source.fetch(&self.fetcher, now))).await;
    }

    /// Verifies a signature. An unknown key id triggers a fetch at once, since providers may rotate keys at any time.
    ///
    /// # Errors
    /// If the signature cannot be verified now.
    pub(crate) async fn check(
        &self,
        signed: &SignedMessage<'_>,
        now: Timestamp,
    ) -> Result<Verification, Problem> {
        let verification = self.verify_cached(signed);
        if verification != Verification::UnknownKey {
            return Ok(verification);
        }

        // Callers that waited for this lock find the sources just fetched, and only look at the cache again.
        let _fetching = self.fetching.lock().await;
        let fetchable: Vec<&Arc<Source>> = self
            .sources
            .iter()
            .filter(|source| source.may_fetch(now))
            .collect();
        let fetched_all = fetchable.len() == self.sources.len();
        join_all(
            fetchable
                .into_iter()
                .map(|source| source.fetch(&self.fetcher, now)),
        )
        .await;
        let verification = self.verify_cached(signed);
        if verification != Verification::UnknownKey {
            return Ok(verification);
        }

        // The key may be in a source that could not be read, so the token must not be rejected for good.
        for source in &self.sources {
            let state = lock(&source.state);
            if !state.has_last_fetch_succeeded() {
                // Unauthenticated clients see this text, so the URL and the cause go only to the log.
                return Err("the identity provider's signing keys are unavailable; try again in a few seconds".into());
            }
        }

        // If the minimum interval kept a source from being fetched, the key may be newer than the cache. So the client
        // is told to retry, unless a complete fetch has missed this key before. A token without a key id is remembered
        // by its signature.
        let key_id = signed.key.unwrap_or(signed.signature);
        let mut missing_key_ids = lock(&self.missing_key_ids);
        if !fetched_all && !missing_key_ids.contains(key_id) {
            return Err("the token's signing key was not in the last fetched JWKS; try again in a few seconds".into());
        }
        missing_key_ids.insert(key_id.to_owned());
        if missing_key_ids.len() > MISSING_KEY_IDS_MAX {
            missing_key_ids.pop_first();
        }
        Ok(Verification::UnknownKey)
    }

    /// Verifies a signature with the cached keys that have the token's key id, or with all if it names none.
    fn verify_cached(&self, signed: &SignedMessage<'_>) -> Verification {
        let mut rejection = None;
        for source in &self.sources {
            let Some(keys) = lock(&source.state).keys.clone() else {
                continue;
            };
            for key in keys
                .iter()
                .filter(|key| signed.key.is_none() || key.id.as_deref() == signed.key)
            {
                if !key.algorithms.contains(&signed.algorithm) {
                    rejection.get_or_insert_with(|| {
                        format!(
                            "its key does not allow the algorithm {:?}",
                            signed.algorithm
                        )
                    });
                    continue;
                }

                let message = signed.message.as_bytes();
                if crypto::verify(signed.signature, message, &key.key, signed.algorithm)
                    .is_ok_and(|is_valid| is_valid)
                {
                    return Verification::Valid;
                }
                rejection = Some("its signature is invalid".to_owned());
            }
        }

        // Without a key id, the right key may be one that is not cached yet.
        match rejection {
            Some(reason) if signed.key.is_some() => Verification::Invalid(reason),
            _ => Verification::UnknownKey,
        }
    }
}
