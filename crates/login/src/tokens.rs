//! JWT validation, and the permissions claim in Temporal's format.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm;
use mainstay_access::rules::{Claims, claim};
use mainstay_access::{AuthError, Grant, Role, Scope};
use mainstay_base::{Duration, Timestamp};
use regex::Regex;
use serde::Deserialize;
use serde_json::Value;

use crate::key_sources::{KeySources, SignedMessage, Verification};

/// Leeway for clock skew between the identity provider and this node.
const LEEWAY: Duration = Duration::from_secs(60);
/// Longer tokens are rejected without parsing.
const TOKEN_MAX_BYTES: usize = 64 << 10;
/// How many characters of an unverified claim the log quotes.
const QUOTED_MAX: usize = 200;

/// Symmetric algorithms, with which any verifier could also forge tokens.
const SYMMETRIC_ALGORITHMS: [Algorithm; 3] = [Algorithm::HS256, Algorithm::HS384, Algorithm::HS512];

/// A parsed JWT whose signature is not verified yet.
pub struct Token<'a> {
    header: Header,
    /// The unverified claims.
    pub claims: Claims,
    /// The signed text: the encoded header and claims.
    message: &'a str,
    signature: &'a str,
}

/// The JOSE header of a token.
#[derive(Deserialize)]
struct Header {
    /// Unknown algorithms, including `none`, fail to parse.
    alg: Algorithm,
    kid: Option<String>,
    /// Critical header extensions. None is supported, so a token with any is rejected.
    crit: Option<Value>,
}

fn rejected<T>(reason: impl Into<String>) -> Result<T, AuthError> {
    Err(AuthError::Rejected(reason.into()))
}

impl<'a> Token<'a> {
    /// Parses a token.
    ///
    /// # Errors
    /// If it is malformed or uses an unsupported algorithm or extension.
    pub fn read(text: &'a str) -> Result<Self, AuthError> {
        if text.len() > TOKEN_MAX_BYTES {
            return rejected("the token is too long");
        }

        // A JWT is `header.claims.signature`.
        let parts = text.rsplit_once('.').and_then(|(message, signature)| {
            let (header, claims) = message
                .split_once('.')
                .filter(|(_, claims)| !claims.contains('.'))?;
            Some((header, claims, message, signature))
        });
        let Some((header, claims, message, signature)) = parts else {
            return rejected("the credentials are neither an API key nor a JWT");
        };

        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let header = decode(header).map(|header| serde_json::from_slice::<Header>(&header));
        let claims = decode(claims).and_then(|claims| serde_json::from_slice(&claims).ok());
        match (header, claims) {
            (Some(Ok(header)), _) if SYMMETRIC_ALGORITHMS.contains(&header.alg) => rejected(
                "the token is signed with a shared secret (HMAC); only public-key algorithms are accepted",
            ),
            (Some(Ok(header)), Some(claims)) if header.crit.is_none() => Ok(Self {
                header,
                claims,
                message,
                signature,
            }),
            (Some(Err(error)), _) => {
                rejected(format!("the token's header is not supported: {error}"))
            }
            _ => rejected("the token is malformed, or of an unsupported kind"),
        }
    }

    /// Validates `exp`, `nbf` and `aud`, which needs no key. Returns the expiry including the leeway.
    ///
    /// # Errors
    /// If the token is not valid now, or has another audience.
    pub fn check_claims(
        &self,
        audience: Option<&str>,
        now: Timestamp,
    ) -> Result<Timestamp, AuthError> {
        // The outer `None` is for a missing claim, the inner one for a claim that is no number.
        let time = |name| {
            self.claims.get(name).map(|value| {
                value
                    .as_f64()
                    .map(|seconds| Timestamp::from_parts(seconds as i64, 0))
            })
        };

        let until = match time("exp") {
            Some(Some(expiry)) => expiry + LEEWAY,
            Some(None) => return rejected("the token's exp is not a timestamp"),
            None => return rejected("the token has no exp: it would never expire"),
        };
        if now >= until {
            return rejected("the token has expired");
        }

        match time("nbf") {
            None => {}
            Some(Some(not_before)) if now + LEEWAY >= not_before => {}
            _ => return rejected("the token is not valid yet"),
        }

        match audience {
            Some(audience) if !self.is_for(audience) => rejected(format!(
                "the token has the wrong audience: its aud is not {audience:?}"
            )),
            _ => Ok(until),
        }
    }

    /// Validates `iss`, unless `issuers` is empty. A signature alone does not identify the issuer: some providers sign
    /// the tokens of all their tenants with the same keys.
    ///
    /// # Errors
    /// If the token has none of these issuers.
    pub fn check_issuer(&self, issuers: &[String]) -> Result<(), AuthError> {
        if issuers.is_empty() {
            return Ok(());
        }

        match self.claims.get("iss").and_then(Value::as_str) {
            Some(issuer) if issuers.iter().any(|trusted| trusted == issuer) => Ok(()),
            Some(issuer) => {
                let issuer: String = issuer.chars().take(QUOTED_MAX).collect();
                rejected(format!(
                    "the token has the wrong issuer: its iss is {issuer:?}, not one of {issuers:?}"
                ))
            }
            None => rejected("the token's iss is missing or not a string"),
        }
    }

    /// Whether `aud`, which is a string or a list, names this audience.
    fn is_for(&self, audience: &str) -> bool {
        match self.claims.get("aud") {
            Some(Value::Array(audiences)) => {
                audiences.iter().any(|candidate| candidate == audience)
            }
            Some(candidate) => candidate == audience,
            None => false,
        }
    }

    /// Verifies the signature.
    ///
    /// # Errors
    /// If it is invalid, or cannot be verified now.
    pub async fn check_signature(
        &self,
        keys: &KeySources,
        now: Timestamp,
    ) -> Result<(), AuthError> {
        let signed = SignedMessage {
            key: self.header.kid.as_deref(),
            algorithm: self.header.alg,
            message: self.message,
            signature: self.signature,
        };
        match keys
            .check(&signed, now)
            .await
            .map_err(AuthError::Unavailable)?
        {
            Verification::Valid => Ok(()),
            Verification::Invalid(reason) => {
                rejected(format!("the token failed verification: {reason}"))
            }
            Verification::UnknownKey => {
                rejected("the token is signed with a key that no key source has")
            }
        }
    }
}

/// The `sub` claim.
///
/// # Errors
/// If it is missing, empty or not a string.
pub fn subject(claims: &Claims) -> Result<&str, AuthError> {
    match claims.get("sub") {
        Some(Value::String(name)) if !name.is_empty() => Ok(name),
        _ => rejected("the token's sub is missing or not a string"),
    }
}

/// The parser of a token's permissions claim.
#[derive(Clone, Debug)]
pub struct Permissions {
    /// The name of the claim.
    claim: String,
    /// Splits a permission into the groups `namespace` and `role`; `None` for the format `NAMESPACE:ROLE`.
    regex: Option<Regex>,
}

impl Permissions {
    /// Reads permissions from `claim`. `regex` is a regular expression for formats other than `NAMESPACE:ROLE`.
    ///
    /// # Errors
    /// If the regular expression is invalid or lacks a group.
    pub fn new(claim: Option<&str>, regex: Option<&str>) -> Result<Self, String> {
        let compile = |text: &str| {
            // The error of the `regex` crate spans several lines, and the last one is the reason.
            let regex = Regex::new(text).map_err(|error| {
                let error = error.to_string();
                format!(
                    "{text:?} is not a regular expression: {}",
                    error.lines().last().unwrap_or_default()
                )
            })?;
            let has_group = |group| regex.capture_names().flatten().any(|name| name == group);
            if has_group("namespace") && has_group("role") {
                return Ok(regex);
            }
            Err(format!(
                "{text:?} needs the groups namespace and role, as in (?P<namespace>[^:]+):(?P<role>.+)"
            ))
        };

        Ok(Self {
            claim: claim.unwrap_or("permissions").to_owned(),
            regex: regex.map(compile).transpose()?,
        })
    }

    /// The grants in the claims, and a warning for each permission that is ignored.
    #[must_use]
    pub fn read(&self, claims: &Claims) -> (Vec<Grant>, Vec<String>) {
        let mut grants = Vec::new();
        let mut remarks = Vec::new();
        let permissions = claim(claims, &self.claim).and_then(Value::as_array);

        for permission in permissions.into_iter().flatten() {
            let grant = match permission.as_str() {
                Some(text) => self.parse_permission(text),
                None => Err("it is not a string".into()),
            };
            match grant {
                Ok(grant) if grants.contains(&grant) => {}
                Ok(grant) => grants.push(grant),
                Err(reason) => {
                    remarks.push(format!("the permission {permission} is ignored: {reason}"))
                }
            }
        }
        (grants, remarks)
    }

    /// Parses one permission. In a token a namespace is a literal name, as in Temporal; wildcards and `cluster` are
    /// only for rules.
    fn parse_permission(&self, text: &str) -> Result<Grant, String> {
        let (namespace, role) = match &self.regex {
            None => text.split_once(':').ok_or("it is not NAMESPACE:ROLE")?,
            Some(regex) => {
                let captures = regex
                    .captures(text)
                    .ok_or("it does not match the permissions regex")?;
                let group = |name| captures.name(name).map_or("", |group| group.as_str());
                (group("namespace"), group("role"))
            }
        };

        let role = Role::parse(&role.to_ascii_lowercase())
            .ok_or_else(|| format!("{role:?} is not a role"))?;
        let scope = match namespace {
            "temporal-system" => Scope::Cluster,
            "" => return Err("it names no namespace".into()),
            "cluster" => return Err("write temporal-system for the cluster".into()),
            pattern if pattern.contains('*') => return Err("a pattern needs a rule".into()),
            name => Scope::Namespace(name.to_owned()),
        };
        Ok(Grant { scope, role })
    }
}
