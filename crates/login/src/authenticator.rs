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
const REFRESH: Duration = Duration::from_secs(600);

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
    setup: RwLock<Arc<Setup>>,
    admin_keys: RwLock<AdminKeys>,
    epoch: Arc<Epoch>,
}

struct Setup {
    rules: Rules,
    audience: Option<String>,
    issuers: Vec<String>,
    permissions: Permissions,
    keys: KeySources,
}

impl Setup {
    fn new(
        rules: Rules,
        jwt: &JwtSettings,
        epoch: &Arc<Epoch>,
        before: Option<&Self>,
    ) -> Result<Self, InvalidSetting> {
        let wrong = |name| move |text| InvalidSetting { name, text };
        let form = jwt.permissions_regex.as_deref();
        let permissions = Permissions::new(jwt.permissions_claim.as_deref(), form)
            .map_err(wrong("permissions_regex"))?;
        let fetcher = Fetcher::new(jwt.ca.as_deref().map(Path::new)).map_err(wrong("ca"))?;
        let refresh = jwt
            .refresh
            .filter(|span| *span > Duration::ZERO)
            .unwrap_or(REFRESH);
        let before = before.map(|setup| &setup.keys);
        let keys = KeySources::new(&jwt.key_sources, fetcher, refresh, epoch, before)
            .map_err(wrong("key_sources"))?;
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
        let setup = RwLock::new(Arc::new(Setup::new(rules, jwt, &epoch, None)?));
        Ok(Self {
            setup,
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
        let before = self.setup();
        let setup = Setup::new(rules, jwt, &self.epoch, Some(&before))?;
        *self.setup.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(setup);
        self.epoch.raise();
        Ok(())
    }

    /// Refreshes the JWKS sources that are due. Call it every few seconds.
    pub async fn refresh(&self, now: Timestamp) {
        self.setup().keys.refresh(now).await;
    }

    /// Warnings about insecure settings and failing JWKS sources.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let setup = self.setup();
        let open = setup.keys.insecure_urls();
        let mut warnings: Vec<String> = open
            .map(|source| {
                format!("{source} is not encrypted: a man in the middle could substitute signing keys; use https:")
            })
            .collect();
        warnings.extend(setup.keys.problems());
        if setup.audience.is_none() && !setup.keys.is_empty() {
            warnings.push(
                "no audience is set, so every token of the identity provider is accepted, even one issued for another \
                 service; set --jwt-audience"
                    .into(),
            );
        }
        if setup.issuers.is_empty() && !setup.keys.is_empty() {
            warnings.push(
                "no issuer is set, so a token of another tenant of the identity provider is accepted if the same keys \
                 sign it; set --jwt-issuer to the iss claim of your tokens"
                    .into(),
            );
        }
        warnings
    }

    /// Maps verified claims to a caller, who may have no role.
    ///
    /// # Errors
    /// If they have no subject.
    pub fn caller(&self, claims: &Claims, until: Option<Timestamp>) -> Result<Caller, AuthError> {
        let setup = self.setup();
        let name = subject(claims)?.to_owned();
        let (mut grants, remarks) = setup.permissions.read(claims);
        remarks
            .iter()
            .for_each(|remark| tracing::warn!(caller = name, "{remark}"));
        let verdicts = setup.rules.explain_claims(claims);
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

    fn setup(&self) -> Arc<Setup> {
        self.setup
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

    async fn authenticate(&self, text: &str, now: Timestamp) -> Result<Caller, AuthError> {
        if is_api_key(text) {
            return self.authenticate_admin_key(text);
        }
        let setup = self.setup();
        if setup.keys.is_empty() {
            return Err(AuthError::Rejected(
                "JWTs are not accepted: no --jwt-key-source is set".into(),
            ));
        }
        let token = Token::read(text)?;
        // Check the claims first, so that a token that can never be valid triggers no JWKS fetch.
        let until = token.check_claims(setup.audience.as_deref(), now)?;
        token.check_issuer(&setup.issuers)?;
        token.check_signature(&setup.keys, now).await?;
        self.caller(&token.claims, Some(until))
    }
}

fn log_remarks(caller: &str, verdicts: &[Verdict<'_>]) {
    for verdict in verdicts {
        verdict
            .remarks
            .iter()
            .for_each(|remark| tracing::warn!(caller, rule = verdict.line, "{remark}"));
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
        let setup = self.setup();
        let verdicts = setup.rules.explain_certificate(certificate);
        let name = name_of(certificate);
        log_remarks(&name, &verdicts);
        let grants = sum(&verdicts);
        let until = Some(certificate.not_after);
        let caller = Caller {
            kind: CallerKind::Certificate,
            name,
            key_id: String::new(),
            grants,
            until,
        };
        (!caller.grants.is_empty()).then_some(caller)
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
