//! The secrets of a namespace's close notices, and the signatures that they make.
//!
//! Both have the form of the Standard Webhooks specification, so that its libraries can check a notice.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use mainstay_api::close_rules;
use sha2::Sha256;

/// What a secret begins with. Its key follows in base64.
const PREFIX: &str = "whsec_";
/// The lengths of a key that the specification allows, in bytes.
const KEY_LENGTHS: std::ops::RangeInclusive<usize> = 24..=64;
/// An old secret and a new one sign side by side while a receiver changes over.
const SECRETS_MAX: usize = 2;

/// What the value of [`close_rules::SECRET`] must be, for error messages.
pub const FORM: &str =
    "whsec_ followed by 24 to 64 bytes in base64, or two such secrets with a comma between them";

/// The keys in the value of [`close_rules::SECRET`].
pub struct Secrets(Vec<Hmac<Sha256>>);

impl Secrets {
    /// `None` if the text does not have the [`FORM`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if close_rules::items(text).count() > SECRETS_MAX {
            return None;
        }

        let key_of = |secret: &str| {
            let bytes = STANDARD.decode(secret.strip_prefix(PREFIX)?).ok()?;
            let key = Hmac::<Sha256>::new_from_slice(&bytes).ok()?;
            KEY_LENGTHS.contains(&bytes.len()).then_some(key)
        };
        let keys: Option<Vec<_>> = close_rules::items(text).map(key_of).collect();
        keys.map(Self)
    }

    /// The value of the header `webhook-signature`: one signature for each secret. `sent_s` is in seconds since 1970.
    #[must_use]
    pub fn sign(&self, id: &str, sent_s: i64, body: &[u8]) -> String {
        let signature_by = |key: &Hmac<Sha256>| {
            let mut mac = key.clone();
            mac.update(format!("{id}.{sent_s}.").as_bytes());
            mac.update(body);
            format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
        };

        let signatures: Vec<String> = self.0.iter().map(signature_by).collect();
        signatures.join(" ")
    }
}

/// A new secret, made of 256 random bits.
#[must_use]
pub fn generate(random: [u128; 2]) -> String {
    let key = random.map(u128::to_be_bytes).concat();
    format!("{PREFIX}{}", STANDARD.encode(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_the_hmac_of_id_time_and_body() {
        let secret = generate([1, 2]);
        assert_eq!(secret, "whsec_AAAAAAAAAAAAAAAAAAAAAQAAAAAAAAAAAAAAAAAAAAI=");

        // Python's `hmac` has computed this one.
        let expected = "v1,AWXzX844RXVGPOicLmijs9To0imk9ff2JMr5HO/Ghhg=";
        let sign = |text: &str| {
            Secrets::parse(text)
                .unwrap()
                .sign("run-Failed", 1_700_000_000, b"{}")
        };
        assert_eq!(sign(&secret), expected);

        let both = sign(&format!("{}, {secret}", generate([3, 4])));
        let (new, old) = both.split_once(' ').unwrap();
        assert_eq!(old, expected);
        assert_ne!(new, expected);
    }

    #[test]
    fn a_weak_or_malformed_secret_is_refused() {
        let good = generate([1, 2]);
        for text in [
            String::new(),
            "whsec_c2hvcnQ=".to_owned(),
            good.replace(PREFIX, ""),
            format!("{good}!"),
            format!("{good},"),
            format!("{good},{good},{good}"),
        ] {
            assert!(Secrets::parse(&text).is_none(), "{text}");
        }
    }
}
