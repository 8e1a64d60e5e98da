//! The authenticator for JWTs, client certificates and bootstrap admin keys. Roles come from a token's permissions
//! claim and from the rules.

use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use mainstay_access::rules::{Claims, JwtSettings, Rules, Verdict, sum};
use mainstay_access::{
    ApiKey, AuthError, AuthFuture, Authenticator, Caller, CallerKind, ChangeFuture, is_api_key,
};
use mainstay_base::{Certificate, Duration, Timestamp};

use crate::admin_keys::AdminKeys;
use crate::epoch::Epoch;
use crate::fetch::Fetcher;
use crate::key_sources::KeySources;
use crate::tokens::{Permissions, Token, subject};

/// The default JWKS refresh interval.
const DEFAULT_REFRESH_INTERVAL: Duration = Duration::from_secs(600);

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidSetting {
    /// Its name in the table `[jwt]`.
    pub name: &'static str,
    /// The error, and how to fix it.
    pub text: String,
}

/// Authenticates tokens and certificates. Its configuration can be reloaded while it is in use.
pub struct Login {
    config: RwLock<Arc<Config>>,
    admin_keys: RwLock<AdminKeys>,
    epoch: Arc<Epoch>,
}

/// The rules and JWT settings in effect, which a reload replaces as a whole.
struct Config {
    rules: Rules,
    audience: Option<String>,
    issuers: Vec<String>,
    permissions: Permissions,
    keys: KeySources,
}

impl Config {
    /// Validates the settings. JWKS sources that `previous` has too keep their cached keys.
    fn new(
        rules: Rules,
        jwt: &JwtSettings,
        epoch: &Arc<Epoch>,
        previous: Option<&Self>,
    ) -> Result<Self, InvalidSetting> {
        let invalid_setting = |name| move |text| InvalidSetting { name, text };
        let regex = jwt.permissions_regex.as_deref();
        let permissions = Permissions::new(jwt.permissions_claim.as_deref(), regex)
            .map_err(invalid_setting("permissions_regex"))?;
        let fetcher =
            Fetcher::new(jwt.ca.as_deref().map(Path::new)).map_err(invalid_setting("ca"))?;

        let refresh = jwt
            .refresh
            .filter(|span| *span > Duration::ZERO)
            .unwrap_or(DEFAULT_REFRESH_INTERVAL);
        let previous = previous.map(|config| &config.keys);
        let keys = KeySources::new(&jwt.key_sources, fetcher, refresh, epoch, previous)
            .map_err(invalid_setting("key_sources"))?;

        Ok(Self {
            rules,
            audience: jwt.audience.clone(),
            issuers: jwt.issuers.clone(),
            permissions,
            keys,
        })
    }
}

impl Login {
    /// An authenticator with these rules and JWT settings. It fetches no JWKS yet.
    ///
    /// # Errors
    /// If a setting cannot be used.
    pub fn new(rules: Rules, jwt: &JwtSettings) -> Result<Self, InvalidSetting> {
        let epoch = Arc::default();
        let config = RwLock::new(Arc::new(Config::new(rules, jwt, &epoch, None)?));
        Ok(Self {
            config,
            admin_keys: RwLock::default(),
            epoch,
        })
    }

    /// Replaces the bootstrap admin keys.
    pub fn set_admin_keys(&self, keys: AdminKeys) {
        *self
            .admin_keys
            .write()
            .unwrap_or_else(PoisonError::into_inner) = keys;
        self.epoch.raise();
    }

    /// Replaces the rules and settings. JWKS sources that remain keep their cached keys.
    ///
    /// # Errors
    /// If a setting is invalid; the old configuration then stays in effect.
    pub fn replace(&self, rules: Rules, jwt: &JwtSettings) -> Result<(), InvalidSetting> {
        let previous = self.config();
        let config = Config::new(rules, jwt, &self.epoch, Some(&previous))?;
        *self.config.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
        self.epoch.raise();
        Ok(())
    }

    /// Refreshes the JWKS sources that are due. Call it every few seconds.
    pub async fn refresh(&self, now: Timestamp) {
        self.config().keys.refresh(now).await;
    }

    /// Warnings about insecure settings and failing JWKS sources.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let config = self.config();
        let insecure_urls = config.keys.insecure_urls();
        let mut warnings: Vec<String> = insecure_urls
            .map(|source| {
                format!("{source} is not encrypted: a man in the middle could substitute signing keys; use https:")
            })
            .collect();
        warnings.extend(config.keys.problems());

        if config.audience.is_none() && !config.keys.is_empty() {
            warnings.push(
                "no audience is set, so every token of the identity provider is accepted, even one issued for another \
                 service; set --jwt-audience"
                    .into(),
            );
        }
        if config.issuers.is_empty() && !config.keys.is_empty() {
            warnings.push(
                "no issuer is set, so a token of another tenant of the identity provider is accepted if the same keys \
                 sign it; set --jwt-issuer to the iss claim of your tokens"
                    .into(),
            );
        }
        warnings
    }

    /// Maps verified claims to a caller, who may have no role. `until` is when the caller's credentials expire.
    ///
    /// # Errors
    /// If they have no subject.
    pub fn caller(&self, claims: &Claims, until: Option<Timestamp>) -> Result<Caller, AuthError> {
        let config = self.config();
        let name = subject(claims)?.to_owned();

        let (mut grants, remarks) = config.permissions.read(claims);
        for remark in &remarks {
            tracing::warn!(caller = name, "{remark}");
        }

        // Each configured rule is evaluated against the claims, and the grants of those that match are added.
        let verdicts = config.rules.explain_claims(claims);
        log_remarks(&name, &verdicts);
        grants.extend(sum(&verdicts));

        Ok(Caller {
            kind: CallerKind::Jwt,
            name,
            key_id: String::new(),
            grants,
            until,
        })
    }

    /// A snapshot of the configuration, so that no lock is held across a fetch.
    fn config(&self) -> Arc<Config> {
        self.config
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn authenticate_admin_key(&self, text: &str) -> Result<Caller, AuthError> {
        let rejected = |reason: String| AuthError::Rejected(reason);
        let key = ApiKey::parse(text)
            .map_err(|problem| rejected(format!("malformed API key: {problem}")))?;
        let caller = self
            .admin_keys
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .caller(&key);
        caller.ok_or_else(|| rejected(format!("there is no API key with the id {}", key.id())))
    }

    /// Authenticates a bearer token, which is an admin key or a JWT.
    async fn authenticate(&self, text: &str, now: Timestamp) -> Result<Caller, AuthError> {
        if is_api_key(text) {
            return self.authenticate_admin_key(text);
        }

        let config = self.config();
        if config.keys.is_empty() {
            return Err(AuthError::Rejected(
                "JWTs are not accepted: no --jwt-key-source is set".into(),
            ));
        }

        let token = Token::read(text)?;
        // Check the claims first, so that a token that can never be valid triggers no JWKS fetch.
        let until = token.check_claims(config.audience.as_deref(), now)?;
        token.check_issuer(&config.issuers)?;
        token.check_signature(&config.keys, now).await?;
        self.caller(&token.claims, Some(until))
    }
}

/// Logs the warnings that the rules produced for a caller, each with the line of its rule.
fn log_remarks(caller: &str, verdicts: &[Verdict<'_>]) {
    for verdict in verdicts {
        for remark in &verdict.remarks {
            tracing::warn!(caller, rule = verdict.line, "{remark}");
        }
    }
}

/// The caller name for a certificate: its first non-empty common name, URI, DNS name or organisation.
#[must_use]
pub fn name_of(certificate: &Certificate) -> String {
    let names = [&certificate.common_name]
        .into_iter()
        .chain(&certificate.uris)
        .chain(&certificate.dns_names);
    let name = names
        .chain(&certificate.organisations)
        .find(|name| !name.is_empty());
    name.cloned()
        .unwrap_or_else(|| "a certificate without a name".into())
}

impl Authenticator for Login {
    fn token<'a>(&'a self, token: &'a str, now: Timestamp) -> AuthFuture<'a> {
        Box::pin(self.authenticate(token, now))
    }

    fn certificate(&self, certificate: &Certificate) -> Option<Caller> {
        let config = self.config();
        let verdicts = config.rules.explain_certificate(certificate);
        let name = name_of(certificate);
        log_remarks(&name, &verdicts);

        let grants = sum(&verdicts);
        // A certificate without any role does not authenticate its holder.
        if grants.is_empty() {
            return None;
        }
        Some(Caller {
            kind: CallerKind::Certificate,
            name,
            key_id: String::new(),
            grants,
            until: Some(certificate.not_after),
        })
    }

    fn caller_from_claims(&self, claims: &Claims) -> Result<Caller, AuthError> {
        self.caller(claims, None)
    }

    fn epoch(&self) -> u64 {
        self.epoch.now()
    }

    fn changed_since(&self, epoch: u64) -> ChangeFuture<'_> {
        Box::pin(self.epoch.changed_since(epoch))
    }
}
