//! Authentication for the web interface: the OIDC flags, and the backend that the pages use.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use mainstay_access::rules::{Claims, JwtSettings, Rules, why_omitted, why_unverified};
use mainstay_access::{AuthError, Authenticator, Caller};
use mainstay_api::log::{PutAccess, put_access::Row};
use mainstay_api::record::{AccessRecord, KeyRecord};
use mainstay_base::Certificate;
use mainstay_frontend::auth::{AuditEvent, AuthConfig, Denial, MethodKind};
use mainstay_login::authenticator::Login;
use mainstay_login::open_id::{OpenId, OpenIdSettings};
use mainstay_node::{Node, Service};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_ui::{AuthBackend, LOG_IN, StoreFuture};
use thiserror::Error;

use super::auth::AuthSetupError;

/// Why the OIDC flags cannot be used.
#[derive(Debug, Error)]
pub enum OidcError {
    #[error("--oidc-client-secret-file {path} cannot be read: {source}")]
    UnreadableSecret { path: PathBuf, source: io::Error },
    #[error("--oidc-client-secret-file {path} is empty")]
    EmptySecret { path: PathBuf },
    #[error("the identity provider of --oidc-issuer: {reason}")]
    InvalidProvider { reason: String },
}

/// Flags of the web interface.
#[derive(Clone, Debug, Default, Args)]
pub struct WebLoginFlags {
    /// The OIDC identity provider for single sign-on (SSO) to the web interface, such as `https://login.example`. Users
    /// get their roles from --access-rules. The provider must allow the redirect URI /login/return.
    #[arg(long, value_name = "URL", requires = "oidc_client_id")]
    pub oidc_issuer: Option<String>,
    /// The OIDC client id of this server.
    #[arg(long, value_name = "NAME", requires = "oidc_issuer")]
    pub oidc_client_id: Option<String>,
    /// A file with the OIDC client secret. Leave it out for a public client.
    #[arg(long, value_name = "FILE", requires = "oidc_issuer")]
    pub oidc_client_secret_file: Option<PathBuf>,
    /// The CA bundle that verifies the identity provider. Default: the system's CAs.
    #[arg(long, value_name = "FILE", requires = "oidc_issuer")]
    pub oidc_ca: Option<PathBuf>,
    /// The OIDC scopes to request, separated by commas. Default: profile,email.
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        requires = "oidc_issuer"
    )]
    pub oidc_scopes: Vec<String>,
}

impl WebLoginFlags {
    /// The identity provider, if one is configured.
    pub fn open_id(&self) -> Result<Option<Arc<OpenId>>, OidcError> {
        let Some(issuer) = &self.oidc_issuer else {
            return Ok(None);
        };

        let secret = self.oidc_client_secret_file.as_deref().map(read_secret);
        let scopes = if self.oidc_scopes.is_empty() {
            vec!["profile".into(), "email".into()]
        } else {
            self.oidc_scopes.clone()
        };
        let settings = OpenIdSettings {
            issuer: issuer.clone(),
            client_id: self.oidc_client_id.clone().unwrap_or_default(),
            client_secret: secret.transpose()?,
            ca_file: self.oidc_ca.clone(),
            scopes,
        };

        let open_id =
            OpenId::new(settings).map_err(|reason| OidcError::InvalidProvider { reason })?;
        Ok(Some(Arc::new(open_id)))
    }
}

/// Reads the OIDC client secret, without the whitespace around it.
fn read_secret(path: &Path) -> Result<String, OidcError> {
    let text = std::fs::read_to_string(path).map_err(|source| OidcError::UnreadableSecret {
        path: path.to_owned(),
        source,
    })?;

    match text.trim() {
        "" => Err(OidcError::EmptySecret {
            path: path.to_owned(),
        }),
        secret => Ok(secret.to_owned()),
    }
}

/// Authenticates users of the web interface against the node's keys and rules.
pub struct WebLogin {
    node: Node<TokioRuntime>,
    callers: AuthConfig,
    open_id: Option<Arc<OpenId>>,
    /// Maps the identity provider's claims to roles.
    rules: Arc<dyn Authenticator>,
    /// Whether browsers use HTTPS, to this server or to a proxy in front of it.
    encrypted: bool,
    /// Whether the pages are for this machine only.
    local: bool,
}

impl WebLogin {
    /// Creates the login backend of the web interface that listens on `listen`. `encrypted` says whether browsers use
    /// HTTPS, to this server or to a proxy in front of it.
    pub fn new(
        node: Node<TokioRuntime>,
        callers: AuthConfig,
        open_id: Option<Arc<OpenId>>,
        listen: SocketAddr,
        encrypted: bool,
    ) -> Result<Self, AuthSetupError> {
        if open_id
            .as_ref()
            .is_some_and(|provider| provider.is_insecure())
        {
            tracing::warn!(
                "--oidc-issuer is not encrypted: an attacker on the network could log in as any user; use https:"
            );
        }

        let rules = match &callers.authenticator {
            Some(rules) => rules.clone(),
            // Without rules, a claim can still list permissions.
            None => Arc::new(
                Login::new(Rules::default(), &JwtSettings::default()).map_err(|invalid| {
                    AuthSetupError::InvalidDefaults {
                        reason: invalid.text,
                    }
                })?,
            ),
        };

        Ok(Self {
            node,
            callers,
            open_id,
            rules,
            encrypted,
            local: listen.ip().is_loopback(),
        })
    }

    /// The node that serves the pages.
    pub fn node(&self) -> &Node<TokioRuntime> {
        &self.node
    }

    /// Records a login in the audit log. `refusal` is the reason if it failed.
    fn audit_login(
        &self,
        caller: Option<&Caller>,
        address: Option<SocketAddr>,
        refusal: Option<&str>,
    ) {
        let event = AuditEvent {
            caller,
            address,
            refusal,
            ..AuditEvent::new(TokioRuntime::wall_clock(), LOG_IN, MethodKind::Change)
        };
        if let Some(audit) = &self.callers.audit {
            audit.record(&event);
        }
    }
}

impl AuthBackend for WebLogin {
    fn requires_auth(&self) -> bool {
        self.callers.is_required || self.node.access().settings.enforced
    }

    fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    fn is_reachable(&self) -> bool {
        !self.local
    }

    fn settings(&self) -> AccessRecord {
        self.node.access().settings.clone()
    }

    fn store(&self, settings: AccessRecord) -> StoreFuture<'_> {
        Box::pin(async {
            let stored = self
                .node
                .put_access(PutAccess {
                    row: Some(Row::Access(settings)),
                })
                .await;
            stored.map(drop).map_err(|error| error.to_string())
        })
    }

    fn key(&self, id: &str) -> Option<Arc<KeyRecord>> {
        self.node.access().keys.get(id).cloned()
    }

    fn has_fresh_keys(&self) -> bool {
        self.node.is_access_current()
    }

    fn certificate(&self, certificate: &Certificate) -> Option<Caller> {
        self.callers
            .authenticator
            .as_ref()?
            .certificate(certificate)
    }

    fn open_id(&self) -> Option<&OpenId> {
        self.open_id.as_deref()
    }

    /// Maps the claims of an OIDC login to a caller with roles. A user who gets no role is rejected.
    fn caller_from_claims(&self, claims: &Claims) -> Result<Caller, AuthError> {
        let caller = self.rules.caller_from_claims(claims)?;

        // A user without any role could see nothing, so the login fails with the likely causes.
        if caller.grants.is_empty() {
            let no_role = format!(
                "no rule gives {} a role, and no permission does",
                caller.name
            );
            let reasons = [
                Some(no_role),
                why_omitted(claims, "groups"),
                why_unverified(claims, "email"),
            ];
            return Err(AuthError::Rejected(
                reasons.into_iter().flatten().collect::<Vec<_>>().join("; "),
            ));
        }

        Ok(caller)
    }

    fn login_succeeded(&self, caller: &Caller, address: Option<SocketAddr>) {
        tracing::info!(
            caller = caller.name,
            kind = caller.kind.name(),
            "a user logged in to the web interface"
        );
        self.audit_login(Some(caller), address, None);
    }

    fn login_failed(&self, reason: &str, address: Option<SocketAddr>) {
        tracing::warn!("a login to the web interface failed: {reason}");
        self.audit_login(None, address, Some(reason));
    }

    fn request_denied(&self, caller: Option<&Caller>, denial: Denial<'_>) {
        if let Some(audit) = &self.callers.audit {
            audit.record(&AuditEvent {
                caller,
                ..denial.event(TokioRuntime::wall_clock())
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_system_is_made_of_flags() {
        let folder = tempfile::tempdir().expect("a directory");
        let secret = folder.path().join("secret");
        let flags = WebLoginFlags {
            oidc_issuer: Some("https://login.example/realms/x".into()),
            oidc_client_id: Some("mainstay".into()),
            oidc_client_secret_file: Some(secret.clone()),
            ..WebLoginFlags::default()
        };
        let wrong = |flags: &WebLoginFlags| flags.open_id().expect_err("is wrong").to_string();
        assert!(wrong(&flags).starts_with(&format!(
            "--oidc-client-secret-file {} cannot be read",
            secret.display()
        )));
        std::fs::write(&secret, "\n").expect("writes");
        assert!(wrong(&flags).ends_with("is empty"));
        std::fs::write(&secret, "hush\n").expect("writes");
        assert_eq!(
            flags.open_id().expect("is right").expect("is one").name(),
            "login.example"
        );
        let odd = WebLoginFlags {
            oidc_issuer: Some("login.example".into()),
            ..flags
        };
        assert!(wrong(&odd).starts_with("the identity provider of --oidc-issuer: "));
        assert!(
            WebLoginFlags::default()
                .open_id()
                .expect("is right")
                .is_none()
        );
    }
}
