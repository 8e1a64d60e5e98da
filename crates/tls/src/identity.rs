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

use crate::certificate::read_one;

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
    /// `None` if the peer presented no certificate.
    pub fn new(chain: Option<&[CertificateDer<'static>]>) -> Option<Arc<Self>> {
        let chain = chain?.to_vec();
        let certificate = Arc::new(read_one(chain.first()?)?.subject);
        Some(Arc::new(Self {
            certificate,
            chain,
            is_revoked: AtomicBool::new(false),
            reader: Mutex::default(),
        }))
    }

    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Acquire)
    }

    /// Registers the reader to be woken on revocation.
    pub fn wait(&self, context: &Context<'_>) {
        let mut reader = lock(&self.reader);
        if !reader
            .as_ref()
            .is_some_and(|waker| waker.will_wake(context.waker()))
        {
            *reader = Some(context.waker().clone());
        }
    }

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
    pub fn add(&self, identity: &Arc<ClientIdentity>) {
        let mut identities = lock(&self.0);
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
        let identities: Vec<Arc<ClientIdentity>> = {
            let mut identities = lock(&self.0);
            identities.retain(|identity| identity.strong_count() > 0);
            identities.iter().filter_map(Weak::upgrade).collect()
        };
        let is_invalid = |identity: &&Arc<ClientIdentity>| {
            let Some((leaf, others)) = identity.chain.split_first() else {
                return false;
            };
            let is_valid_at = |seconds: u64| {
                let at = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
                verifier.verify_client_cert(leaf, others, at).is_ok()
            };
            // Any certificate of the chain may be the one that has expired.
            let ends = identity
                .chain
                .iter()
                .filter_map(read_one)
                .map(|one| one.subject.not_after.to_parts().0);
            let mut passed = ends
                .filter_map(|end| u64::try_from(end).ok())
                .filter(|end| *end < now.as_secs());
            !(is_valid_at(now.as_secs()) || allow_expired && passed.any(is_valid_at))
        };
        let wrong: Vec<&Arc<ClientIdentity>> = identities.iter().filter(is_invalid).collect();
        wrong.iter().for_each(|identity| identity.revoke());
        wrong.len()
    }
}
