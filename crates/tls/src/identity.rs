//! mTLS client identities. An open connection is closed when its certificate expires or its CA is no longer trusted.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Waker};
use std::time::Duration;

use mainstay_base::Certificate;
use mainstay_base::sync::lock;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use crate::certificate::parse_certificate;

/// The certificate of a connection's peer, and whether it is still accepted.
pub(crate) struct ClientIdentity {
    pub certificate: Arc<Certificate>,
    /// The chain as presented, leaf first.
    chain: Vec<CertificateDer<'static>>,
    is_revoked: AtomicBool,
    /// The task that is blocked reading the connection.
    reader: Mutex<Option<Waker>>,
}

impl fmt::Debug for ClientIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientIdentity")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

impl ClientIdentity {
    /// The identity of a peer that presented `chain`; `None` if it presented none, or its certificate does not parse.
    pub fn new(chain: Option<&[CertificateDer<'static>]>) -> Option<Arc<Self>> {
        let chain = chain?.to_vec();
        let certificate = Arc::new(parse_certificate(chain.first()?)?.subject);
        Some(Arc::new(Self {
            certificate,
            chain,
            is_revoked: AtomicBool::new(false),
            reader: Mutex::default(),
        }))
    }

    /// Whether the certificate has failed a later verification, so that the connection must close.
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    /// Registers the reader to be woken on revocation.
    pub fn register_reader(&self, context: &Context<'_>) {
        let mut reader = lock(&self.reader);
        let is_registered = reader
            .as_ref()
            .is_some_and(|waker| waker.will_wake(context.waker()));
        if !is_registered {
            *reader = Some(context.waker().clone());
        }
    }

    /// Whether the chain verifies now. With `allow_expired` it is enough that it did when one of its certificates
    /// expired.
    fn is_valid(
        &self,
        verifier: &dyn ClientCertVerifier,
        now: UnixTime,
        allow_expired: bool,
    ) -> bool {
        let Some((leaf, intermediates)) = self.chain.split_first() else {
            return true;
        };
        let is_valid_at = |seconds: u64| {
            let at = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            verifier.verify_client_cert(leaf, intermediates, at).is_ok()
        };
        if is_valid_at(now.as_secs()) {
            return true;
        }

        // Any certificate of the chain may be the one that has expired.
        let mut past_expiries = self
            .chain
            .iter()
            .filter_map(parse_certificate)
            .filter_map(|info| u64::try_from(info.subject.not_after.to_parts().0).ok())
            .filter(|expiry| *expiry < now.as_secs());
        allow_expired && past_expiries.any(is_valid_at)
    }

    /// Makes the connection's reads and writes fail from now on.
    fn revoke(&self) {
        self.is_revoked.store(true, Ordering::Release);
        if let Some(waker) = lock(&self.reader).take() {
            waker.wake();
        }
    }
}

/// The client identities of a port's open connections.
#[derive(Default)]
pub(crate) struct ClientIdentities(Mutex<Vec<Weak<ClientIdentity>>>);

impl ClientIdentities {
    /// Tracks a connection's identity for as long as the connection is open.
    pub fn add(&self, identity: &Arc<ClientIdentity>) {
        let mut identities = lock(&self.0);
        // Dropping closed connections only when the vector would grow keeps the amortized cost constant.
        if identities.len() == identities.capacity() {
            identities.retain(|identity| identity.strong_count() > 0);
        }
        identities.push(Arc::downgrade(identity));
    }

    /// Verifies every open connection's certificate again, closes those that fail, and returns their number. With
    /// `allow_expired`, expiry alone closes none.
    pub fn reverify(
        &self,
        verifier: &dyn ClientCertVerifier,
        now: UnixTime,
        allow_expired: bool,
    ) -> usize {
        // Verification is slow, so it runs without the lock.
        let identities: Vec<Arc<ClientIdentity>> = {
            let mut identities = lock(&self.0);
            identities.retain(|identity| identity.strong_count() > 0);
            identities.iter().filter_map(Weak::upgrade).collect()
        };

        let invalid: Vec<&Arc<ClientIdentity>> = identities
            .iter()
            .filter(|identity| !identity.is_valid(verifier, now, allow_expired))
            .collect();
        for identity in &invalid {
            identity.revoke();
        }
        invalid.len()
    }
}
