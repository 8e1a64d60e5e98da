//! Credential cache: repeated credentials cost one comparison instead of a verification.
//!
//! There are two levels: each connection keeps its last entry (`ConnectionCache`), and all share a `SharedCache`.
//! Epochs invalidate entries: that of API keys advances with every change of a key, that of the authenticator with its
//! rules and JWKS.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use mainstay_access::Caller;
use mainstay_base::sync::lock;
use mainstay_base::{Certificate, Duration, Knob, Timestamp};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::rate_limiter::RateLimiter;

/// Capacities. Rejections have their own (negative) cache, so that invalid credentials cannot evict valid ones.
const ACCEPTED_MAX: usize = 10_000;
const REJECTED_MAX: usize = 1_000;
/// Longer credentials are not shared; other connections verify them again.
const VALUE_BYTES_MAX: Knob<usize> =
    Knob::new("frontend auth cache: bytes of a credential", 8 << 10, &[16]);
/// Lock stripes of each cache.
const STRIPES: usize = 16;
/// TTL of a successful authentication.
pub(super) const ACCEPTED_TTL: Knob<Duration> = Knob::new(
    "frontend auth cache: accepted ttl",
    Duration::from_secs(300),
    &[Duration::from_secs(2)],
);
/// TTL of a rejection: short, so that a new key works at once.
pub(super) const REJECTED_TTL: Knob<Duration> = Knob::new(
    "frontend auth cache: rejected ttl",
    Duration::from_secs(1),
    &[Duration::from_millis(100)],
);

/// The epoch of API keys and that of the authenticator.
pub(super) type Epochs = (u64, u64);

/// An authenticated caller.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) caller: Arc<Caller>,
    /// The rate limiter of its API key, if the key has a limit.
    pub(super) rate: Option<Arc<RateLimiter>>,
    /// Whether it comes from the cluster's key rows. A node whose replica is stale cannot rule out a revocation.
    pub(super) is_from_cluster: bool,
}

/// Credentials with the result of their verification.
#[derive(Debug)]
pub(crate) struct CacheEntry {
    /// The whole value of the header.
    value: Box<[u8]>,
    /// The epochs before the verification. The entry is valid only while they are current.
    epochs: Epochs,
    /// When the credentials were verified.
    since: Timestamp,
    /// When the entry expires.
    until: Timestamp,
    /// The identity, or the reason for the rejection.
    pub(super) identity: Result<Identity, String>,
}

impl CacheEntry {
    /// An entry for credentials that were verified at `now`. An accepted one expires with its
    /// credentials, but lasts at least [`REJECTED_TTL`] and at most [`ACCEPTED_TTL`].
    pub(super) fn new(
        value: &[u8],
        epochs: Epochs,
        now: Timestamp,
        identity: Result<Identity, String>,
    ) -> Self {
        let until = match &identity {
            Ok(identity) => {
                let latest = now + ACCEPTED_TTL.get();
                match identity.caller.until {
                    // The verifier tolerates clock skew, so it may accept credentials shortly after
                    // their expiry.
                    Some(expiry) => expiry.max(now + REJECTED_TTL.get()).min(latest),
                    None => latest,
                }
            }
            Err(_) => now + REJECTED_TTL.get(),
        };

        Self {
            value: value.into(),
            epochs,
            since: now,
            until,
            identity,
        }
    }

    /// Whether this entry is for these credentials, and is still valid.
    fn matches(&self, value: &[u8], epochs: Epochs, now: Timestamp) -> bool {
        // Setting the clock back invalidates the entry.
        self.epochs == epochs
            && self.since <= now
            && now < self.until
            && constant_time_eq(&self.value, value)
    }
}

/// Constant-time comparison, against timing attacks.
fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }

    let differing_bits = one.iter().zip(other).fold(0, |bits, (a, b)| bits | (a ^ b));
    differing_bits == 0
}

/// The last credentials and client certificate of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionCache {
    /// The client's address.
    pub(super) client: SocketAddr,
    credentials: Mutex<Option<Arc<CacheEntry>>>,
    certificate: Mutex<Option<CertificateEntry>>,
}

#[derive(Debug)]
struct CertificateEntry {
    certificate: Arc<Certificate>,
    epoch: u64,
    caller: Option<Arc<Caller>>,
}

impl ConnectionCache {
    pub(crate) fn new(client: SocketAddr) -> Self {
        Self {
            client,
            credentials: Mutex::default(),
            certificate: Mutex::default(),
        }
    }

    /// The connection's last entry, if it is for these credentials and still valid.
    pub(super) fn get(
        &self,
        value: &[u8],
        epochs: Epochs,
        now: Timestamp,
    ) -> Option<Arc<CacheEntry>> {
        lock(&self.credentials)
            .as_ref()
            .filter(|entry| entry.matches(value, epochs, now))
            .cloned()
    }

    pub(super) fn put(&self, entry: &Arc<CacheEntry>) {
        *lock(&self.credentials) = Some(Arc::clone(entry));
    }

    /// The caller for the connection's client certificate. `find` runs for a new certificate and after the rules
    /// change.
    pub(super) fn certificate_caller(
        &self,
        certificate: &Arc<Certificate>,
        epoch: u64,
        find: impl FnOnce() -> Option<Arc<Caller>>,
    ) -> Option<Arc<Caller>> {
        let mut cached = lock(&self.certificate);
        if let Some(entry) = cached.as_ref()
            && entry.epoch == epoch
            && Arc::ptr_eq(&entry.certificate, certificate)
        {
            return entry.caller.clone();
        }

        let caller = find();
        *cached = Some(CertificateEntry {
            certificate: Arc::clone(certificate),
            epoch,
            caller: caller.clone(),
        });
        caller
    }
}

/// One lock stripe of a cache: entries by the hash of their credentials.
type Stripe = RwLock<BTreeMap<u64, Arc<CacheEntry>>>;

/// The cache that all connections share.
pub(super) struct SharedCache {
    /// Random, so that clients cannot choose collisions or evictions.
    seed: u64,
    accepted: [Stripe; STRIPES],
    rejected: [Stripe; STRIPES],
}

impl SharedCache {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            accepted: Default::default(),
            rejected: Default::default(),
        }
    }

    /// The entry for these credentials, accepted or rejected, if there is a valid one.
    pub(super) fn get(
        &self,
        value: &[u8],
        epochs: Epochs,
        now: Timestamp,
    ) -> Option<Arc<CacheEntry>> {
        let hash = xxh3_64_with_seed(value, self.seed);
        let find = |stripes: &[Stripe; STRIPES]| {
            let stripe = stripes[hash as usize % STRIPES]
                .read()
                .unwrap_or_else(PoisonError::into_inner);
            stripe
                .get(&hash)
                .filter(|entry| entry.matches(value, epochs, now))
                .cloned()
        };
        find(&self.accepted).or_else(|| find(&self.rejected))
    }

    /// Stores an entry, unless its credentials are too long. A full stripe first drops its expired
    /// entries, and if it has none, a random one.
    pub(super) fn put(&self, entry: &Arc<CacheEntry>, now: Timestamp) {
        if entry.value.len() > VALUE_BYTES_MAX.get() {
            return;
        }

        let (stripes, capacity) = if entry.identity.is_ok() {
            (&self.accepted, ACCEPTED_MAX)
        } else {
            (&self.rejected, REJECTED_MAX)
        };
        let stripe_capacity = capacity / STRIPES;
        let hash = xxh3_64_with_seed(&entry.value, self.seed);
        let mut stripe = stripes[hash as usize % STRIPES]
            .write()
            .unwrap_or_else(PoisonError::into_inner);

        if stripe.len() >= stripe_capacity {
            stripe.retain(|_, entry| now < entry.until);
            // The hashes are random, so this is random eviction.
            if stripe.len() >= stripe_capacity {
                stripe.pop_first();
            }
        }
        stripe.insert(hash, Arc::clone(entry));
    }
}

#[cfg(test)]
mod tests {
    use mainstay_access::CallerKind;

    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_parts(1_000_000 + seconds, 0)
    }

    fn identity(until: Option<Timestamp>) -> Result<Identity, String> {
        let caller = Caller {
            until,
            ..Caller::admin(CallerKind::Key, "somebody")
        };
        Ok(Identity {
            caller: Arc::new(caller),
            rate: None,
            is_from_cluster: true,
        })
    }

    #[test]
    fn an_entry_ends_with_its_epoch_its_credentials_or_its_ttl() {
        let (cache, connection) = (
            SharedCache::new(7),
            ConnectionCache::new("127.0.0.1:1".parse().unwrap()),
        );
        let keep = |value: &[u8], identity| {
            let entry = Arc::new(CacheEntry::new(value, (1, 1), at(0), identity));
            cache.put(&entry, at(0));
            connection.put(&entry);
        };
        let knows = |value: &[u8], epochs, seconds| {
            let (shared, own) = (
                cache.get(value, epochs, at(seconds)),
                connection.get(value, epochs, at(seconds)),
            );
            assert_eq!(shared.is_some(), own.is_some());
            shared.is_some()
        };
        keep(b"long", identity(None));
        assert!(
            knows(b"long", (1, 1), 0)
                && knows(b"long", (1, 1), 299)
                && !knows(b"long", (1, 1), 300)
        );
        assert!(
            !knows(b"long", (2, 1), 0) && !knows(b"long", (1, 2), 0) && !knows(b"lond", (1, 1), 0)
        );
        assert!(!knows(b"long", (1, 1), -1), "the clock was set back");
        keep(b"short", identity(Some(at(10))));
        assert!(knows(b"short", (1, 1), 9) && !knows(b"short", (1, 1), 10));
        keep(b"wrong", Err("unknown".into()));
        assert!(knows(b"wrong", (1, 1), 0) && !knows(b"wrong", (1, 1), 1));
    }

    #[test]
    fn rejections_evict_no_valid_entry_and_the_cache_is_bounded() {
        let cache = SharedCache::new(7);
        let put = |value: String, identity| {
            cache.put(
                &Arc::new(CacheEntry::new(value.as_bytes(), (0, 0), at(0), identity)),
                at(0),
            )
        };
        put("good".into(), identity(None));
        (0..5_000).for_each(|n| put(format!("wrong {n}"), Err(String::new())));
        assert!(cache.get(b"good", (0, 0), at(0)).is_some());
        (0..20_000).for_each(|n| put(format!("good {n}"), identity(None)));
        let count = |stripes: &[Stripe; STRIPES]| {
            stripes
                .iter()
                .map(|stripe| stripe.read().unwrap().len())
                .sum::<usize>()
        };
        assert!(count(&cache.accepted) <= ACCEPTED_MAX && count(&cache.rejected) <= REJECTED_MAX);
    }
}
