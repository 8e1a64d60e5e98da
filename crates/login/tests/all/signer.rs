//! Makes keys and signs tokens.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
    RsaKeyPair,
};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use serde_json::{Value, json};

use super::NOW;

/// A signing key of an identity provider.
pub struct Signer {
    name: String,
    key: EncodingKey,
    algorithm: Algorithm,
}

impl Signer {
    pub fn new(name: &str, algorithm: Algorithm) -> Self {
        let random = SystemRandom::new();
        let key = match algorithm {
            Algorithm::ES256 => {
                let pair = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random)
                    .unwrap();
                EncodingKey::from_ec_der(pair.as_ref())
            }
            Algorithm::ES384 => {
                let pair = EcdsaKeyPair::generate_pkcs8(&ECDSA_P384_SHA384_FIXED_SIGNING, &random)
                    .unwrap();
                EncodingKey::from_ec_der(pair.as_ref())
            }
            Algorithm::EdDSA => EncodingKey::from_ed_der(
                Ed25519KeyPair::generate_pkcs8v1(&random).unwrap().as_ref(),
            ),
            _ => {
                let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
                let pkcs8: aws_lc_rs::encoding::Pkcs8V1Der<'_> = pair.as_der().unwrap();
                // The raw key follows a 26-byte DER header.
                EncodingKey::from_rsa_der(&pkcs8.as_ref()[26..])
            }
        };
        Self {
            name: name.to_owned(),
            key,
            algorithm,
        }
    }

    /// The public key as a JWK.
    pub fn published(&self) -> Value {
        let mut key =
            serde_json::to_value(Jwk::from_encoding_key(&self.key, self.algorithm).unwrap())
                .unwrap();
        key["kid"] = json!(self.name);
        key["use"] = json!("sig");
        key
    }

    /// A token with added or overridden claims.
    pub fn sign(&self, claims: &Value) -> String {
        self.sign_as(Some(&self.name), self.algorithm, claims)
    }

    pub fn sign_as(&self, key: Option<&str>, algorithm: Algorithm, claims: &Value) -> String {
        let header = Header {
            kid: key.map(str::to_owned),
            ..Header::new(algorithm)
        };
        encode(&header, &claims_with(claims), &self.key).unwrap()
    }
}

/// Claims that are valid for an hour. `null` removes one.
pub fn claims_with(more: &Value) -> Value {
    let end = NOW.as_nanos() / 1_000_000_000 + 3_600;
    let mut all =
        json!({"sub": "ada", "aud": "mainstay", "exp": end, "permissions": ["billing:read"]});
    for (name, value) in more.as_object().unwrap() {
        match value {
            Value::Null => drop(all.as_object_mut().unwrap().remove(name)),
            value => all[name] = value.clone(),
        }
    }
    all
}

/// A JWKS.
pub fn set(signers: &[&Signer]) -> String {
    json!({"keys": signers.iter().map(|signer| signer.published()).collect::<Vec<_>>()}).to_string()
}
