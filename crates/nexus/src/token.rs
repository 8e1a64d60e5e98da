//! Completion tokens. Whoever has one may complete its operation, so it is signed with a key of the cluster (HMAC-SHA256).
//!
//! Handlers keep tokens for as long as operations last, so this format only ever gains versions.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, Mac};
use mainstay_api::log::NexusOperationReference;
use prost::Message;
use sha2::Sha256;

/// The frame is that of Temporal's tokens.
const HEAD: &str = "{\"v\":1,\"d\":\"";
const TAIL: &str = "\"}";
const SIGNATURE_SIZE: usize = 32;

/// The secret. A cluster gets it with its first endpoint; until then no token is valid.
#[derive(Clone, Default)]
pub struct SigningKey(Option<Hmac<Sha256>>);

impl SigningKey {
    /// Of the stored bytes, which are empty if there is no key.
    #[must_use]
    pub fn new(secret: &[u8]) -> Self {
        Self(
            Hmac::new_from_slice(secret)
                .ok()
                .filter(|_| !secret.is_empty()),
        )
    }

    /// Whether there is one.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.is_some()
    }

    /// The token of an operation.
    #[must_use]
    pub fn sign(&self, operation: &NexusOperationReference) -> Option<String> {
        let mut signed = operation.encode_to_vec();
        signed.extend(
            self.0
                .clone()?
                .chain_update(&signed)
                .finalize()
                .into_bytes(),
        );
        Some(format!("{HEAD}{}{TAIL}", URL_SAFE_NO_PAD.encode(signed)))
    }

    /// The operation, if this key has signed the token.
    #[must_use]
    pub fn verify(&self, token: &str) -> Option<NexusOperationReference> {
        let signed = URL_SAFE_NO_PAD
            .decode(token.strip_prefix(HEAD)?.strip_suffix(TAIL)?)
            .ok()?;
        let (body, signature) = signed.split_last_chunk::<SIGNATURE_SIZE>()?;
        self.0
            .clone()?
            .chain_update(body)
            .verify_slice(signature)
            .ok()?;
        NexusOperationReference::decode(body).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_token_of_the_same_key_is_valid() {
        let operation = NexusOperationReference {
            entity_id: "w".into(),
            scheduled_event_id: 5,
            ..Default::default()
        };
        let key = SigningKey::new(b"secret");
        let token = key.sign(&operation).unwrap();
        assert_eq!(key.verify(&token), Some(operation.clone()));
        assert_eq!(SigningKey::new(b"other").verify(&token), None);
        assert!(
            SigningKey::new(b"").sign(&operation).is_none()
                && SigningKey::new(b"").verify(&token).is_none()
        );
        for at in 0..token.len() {
            let mut changed = token.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            assert_eq!(key.verify(str::from_utf8(&changed).unwrap()), None, "{at}");
            assert_eq!(key.verify(&token[..at]), None);
        }
    }
}
