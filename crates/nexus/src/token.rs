//! Completion tokens. A token names an operation and the handler that was asked for it, and is signed with a key of the
//! cluster (HMAC-SHA256).
//!
//! Handlers keep tokens for as long as operations last, so this format only ever gains fields.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use mainstay_api::log::NexusOperationReference;
use prost::Message;
use sha2::Sha256;

/// The text before and after a token's base64 is that of Temporal's tokens.
const HEAD: &str = "{\"v\":1,\"d\":\"";
const TAIL: &str = "\"}";
const SIGNATURE_SIZE: usize = 32;

/// The content of a completion token.
#[derive(Clone, Debug, PartialEq)]
pub struct CompletionToken {
    /// The operation that the token completes.
    pub operation: NexusOperationReference,
    /// The handler that got the token.
    pub handler: Handler,
}

/// The handler of an operation. Only it may complete the operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handler {
    /// The token is of release 0.2.0, which did not record the handler. Having the token is enough.
    Unknown,
    /// Another server. It has no credentials here, so having the token is enough for a completion over HTTP.
    External,
    /// The workers of a namespace of this cluster.
    Namespace {
        /// The namespace's ID, so that the token does not pass to a later namespace of the same name.
        id: String,
        /// Whether the handler was given an HTTP callback URL. Its completion then arrives without credentials.
        has_http_callback: bool,
    },
}

impl Handler {
    /// Whether a callback of this namespace may carry the token. `is_system_callback` says that the callback's URL is
    /// `temporal://system`.
    #[must_use]
    pub fn allows_callback_of(&self, namespace_id: &str, is_system_callback: bool) -> bool {
        match self {
            Self::Unknown => true,
            // An external endpoint may lead back to this cluster, but it is always given an HTTP URL.
            Self::External => !is_system_callback,
            Self::Namespace { id, .. } => id == namespace_id,
        }
    }

    /// The ID of the namespace in which the sender of a completion over HTTP needs a role, if it needs one.
    #[must_use]
    pub fn namespace_to_authorize(&self) -> Option<&str> {
        match self {
            Self::Namespace {
                id,
                has_http_callback: false,
            } => Some(id),
            _ => None,
        }
    }
}

/// The encoded [`Handler`]. It follows the encoded operation, and its field numbers are far above the operation's. So a
/// node of release 0.2.0 skips it, and accepts the token during a rolling upgrade.
#[derive(Clone, PartialEq, Message)]
struct HandlerFields {
    #[prost(string, tag = "100")]
    namespace_id: String,
    #[prost(bool, tag = "101")]
    has_http_callback: bool,
    #[prost(bool, tag = "102")]
    is_external: bool,
}

impl From<&Handler> for HandlerFields {
    fn from(handler: &Handler) -> Self {
        match handler {
            Handler::Unknown => Self::default(),
            Handler::External => Self {
                is_external: true,
                ..Self::default()
            },
            Handler::Namespace {
                id,
                has_http_callback,
            } => Self {
                namespace_id: id.clone(),
                has_http_callback: *has_http_callback,
                is_external: false,
            },
        }
    }
}

impl From<HandlerFields> for Handler {
    fn from(fields: HandlerFields) -> Self {
        if fields.is_external {
            Self::External
        } else if fields.namespace_id.is_empty() {
            Self::Unknown
        } else {
            Self::Namespace {
                id: fields.namespace_id,
                has_http_callback: fields.has_http_callback,
            }
        }
    }
}

/// The key that signs completion tokens. A cluster gets it with its first endpoint; until then no token
/// is valid.
#[derive(Clone, Default)]
pub struct SigningKey(Option<Hmac<Sha256>>);

/// The secret cannot be read back, so two keys are equal if they sign alike.
impl PartialEq for SigningKey {
    fn eq(&self, other: &Self) -> bool {
        self.0.clone().map(Mac::finalize) == other.0.clone().map(Mac::finalize)
    }
}

impl SigningKey {
    /// Creates the key from the stored secret, which is empty if the cluster has no key.
    #[must_use]
    pub fn new(secret: &[u8]) -> Self {
        if secret.is_empty() {
            return Self(None);
        }
        Self(Hmac::new_from_slice(secret).ok())
    }

    /// Whether the cluster has a key.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.is_some()
    }

    /// Encodes and signs a token. None if the cluster has no key yet.
    #[must_use]
    pub fn sign(&self, token: &CompletionToken) -> Option<String> {
        let mut signed = token.operation.encode_to_vec();
        signed.extend(HandlerFields::from(&token.handler).encode_to_vec());

        let signature = self
            .0
            .clone()?
            .chain_update(&signed)
            .finalize()
            .into_bytes();
        signed.extend(signature);
        Some(format!("{HEAD}{}{TAIL}", URL_SAFE_NO_PAD.encode(signed)))
    }

    /// Decodes a token, if this key has signed it.
    #[must_use]
    pub fn verify(&self, token: &str) -> Option<CompletionToken> {
        let signed = URL_SAFE_NO_PAD
            .decode(token.strip_prefix(HEAD)?.strip_suffix(TAIL)?)
            .ok()?;
        let (body, signature) = signed.split_last_chunk::<SIGNATURE_SIZE>()?;

        self.0
            .clone()?
            .chain_update(body)
            .verify_slice(signature)
            .ok()?;

        Some(CompletionToken {
            operation: NexusOperationReference::decode(body).ok()?,
            handler: HandlerFields::decode(body).ok()?.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token_for(handler: Handler) -> CompletionToken {
        let operation = NexusOperationReference {
            entity_id: "w".into(),
            scheduled_event_id: 5,
            ..Default::default()
        };
        CompletionToken { operation, handler }
    }

    fn namespace(has_http_callback: bool) -> Handler {
        Handler::Namespace {
            id: "billing".into(),
            has_http_callback,
        }
    }

    #[test]
    fn a_token_keeps_its_handler() {
        let key = SigningKey::new(b"secret");
        for handler in [
            Handler::Unknown,
            Handler::External,
            namespace(false),
            namespace(true),
        ] {
            let token = token_for(handler);
            assert_eq!(key.verify(&key.sign(&token).unwrap()), Some(token));
        }
    }

    #[test]
    fn only_the_handlers_namespace_may_call_back() {
        for has_http_callback in [false, true] {
            for is_system in [false, true] {
                let handler = namespace(has_http_callback);
                assert!(handler.allows_callback_of("billing", is_system));
                assert!(!handler.allows_callback_of("shop", is_system));
            }
        }
        assert!(!Handler::External.allows_callback_of("shop", true));
        assert!(Handler::External.allows_callback_of("shop", false));
        assert!(Handler::Unknown.allows_callback_of("shop", true));
    }

    #[test]
    fn only_an_unchanged_token_of_the_same_key_is_valid() {
        let operation = token_for(namespace(false));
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
