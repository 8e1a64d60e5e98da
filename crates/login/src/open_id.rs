//! OpenID Connect relying party: the authorization code flow with PKCE.
//!
//! The browser is redirected to the identity provider and returns with a code, which is exchanged for an ID token. The
//! token is verified like any JWT, and its issuer and nonce must match this login. Its claims are returned once and not
//! stored.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Request, StatusCode};
use mainstay_access::AuthError;
use mainstay_access::rules::{Claims, VERIFIABLE_CLAIMS, why_unverified};
use mainstay_base::sync::lock;
use mainstay_base::{Duration, Timestamp};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use serde::{Deserialize, Serialize};

use crate::fetch::{Address, Fetcher, Problem, Web};
use crate::key_sources::KeySources;
use crate::session::new_secret;
use crate::tokens::Token;

/// The path of the discovery document, below the issuer.
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
/// How long the discovery document and its JWKS are cached.
const DISCOVERY_TTL: Duration = Duration::from_secs(3600);
/// Time limit of a login, in seconds. It allows for a slow second factor.
pub const LOGIN_TIMEOUT_S: i64 = 15 * 60;

/// The identity provider and our OAuth client registration with it.
#[derive(Clone, Default)]
pub struct OpenIdSettings {
    /// The issuer URL, as in the `iss` claim.
    pub issuer: String,
    /// The OAuth client id.
    pub client_id: String,
    /// The OAuth client secret; `None` for a public client.
    pub client_secret: Option<String>,
    /// PEM bundle of the CAs trusted for the provider; the system's trust store if `None`.
    pub ca_file: Option<PathBuf>,
    /// Scopes to request besides `openid`.
    pub scopes: Vec<String>,
}

/// A login in progress: its nonce and PKCE verifier, kept in an encrypted cookie until the callback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingLogin {
    nonce: String,
    verifier: String,
    /// The page to return to after the login.
    pub to: String,
    since_ns: i64,
}

impl PendingLogin {
    /// Whether the login has timed out.
    #[must_use]
    pub fn is_expired(&self, now: Timestamp) -> bool {
        now - Timestamp::from_nanos(self.since_ns) > Duration::from_secs(LOGIN_TIMEOUT_S)
    }
}

/// An OAuth authorization request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorizationRequest {
    /// The URL to redirect the browser to.
    pub address: String,
    /// The `state` parameter, which identifies the callback.
    pub state: String,
    /// What the callback needs.
    pub pending: PendingLogin,
}

/// The fields of the discovery document that are used.
#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    #[serde(default)]
    userinfo_endpoint: Option<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// The cached result of discovery.
struct ProviderMetadata {
    fetched_at: Timestamp,
    discovery: DiscoveryDocument,
    keys: KeySources,
}

/// The response of the token endpoint.
#[derive(Deserialize)]
struct TokenResponse {
    id_token: String,
    #[serde(default)]
    access_token: Option<String>,
}

/// The client of one OpenID Connect provider.
pub struct OpenId {
    settings: OpenIdSettings,
    fetcher: Fetcher,
    /// `None` until the first successful discovery.
    provider: Mutex<Option<Arc<ProviderMetadata>>>,
}

/// Redacts the client secret.
impl fmt::Debug for OpenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenId")
            .field("issuer", &self.settings.issuer)
            .finish_non_exhaustive()
    }
}

impl OpenId {
    /// Creates the client. Discovery runs at the first login, so the provider may start after this server.
    ///
    /// # Errors
    /// If the issuer is not a URL, or the CA bundle is invalid.
    pub fn new(settings: OpenIdSettings) -> Result<Self, Problem> {
        Web::parse(&settings.issuer)?;
        let fetcher = Fetcher::new(settings.ca_file.as_deref())?;
        Ok(Self {
            settings,
            fetcher,
            provider: Mutex::default(),
        })
    }

    /// The provider's host, for display.
    #[must_use]
    pub fn name(&self) -> &str {
        let (_, rest) = self.settings.issuer.split_once("://").unwrap_or_default();
        rest.split('/').next().unwrap_or_default()
    }

    /// Whether the connection to the provider is open to a man in the middle.
    #[must_use]
    pub fn is_insecure(&self) -> bool {
        Web::parse(&self.settings.issuer).is_ok_and(|web| web.is_insecure())
    }

    /// Starts a login. The provider redirects to `redirect_uri`, and the browser then continues to `to`.
    ///
    /// # Errors
    /// If discovery fails.
    pub async fn begin_login(
        &self,
        redirect_uri: &str,
        to: String,
        now: Timestamp,
    ) -> Result<AuthorizationRequest, AuthError> {
        let provider = self.discover(now).await?;
        let state = random_token()?;
        let nonce = random_token()?;
        let verifier = random_token()?;

        let scopes = ["openid"]
            .into_iter()
            .chain(self.settings.scopes.iter().map(String::as_str));
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", redirect_uri),
            ("scope", &scopes.collect::<Vec<_>>().join(" ")),
            ("state", &state),
            ("nonce", &nonce),
            (
                "code_challenge",
                &URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes())),
            ),
            ("code_challenge_method", "S256"),
        ]);
        let endpoint = &provider.discovery.authorization_endpoint;
        let separator = if endpoint.contains('?') { '&' } else { '?' };
        // The address becomes a `Location` header. Every set of characters includes those beyond ASCII.
        let encoded_endpoint = utf8_percent_encode(endpoint, CONTROLS);
        let address = format!("{encoded_endpoint}{separator}{query}");

        Ok(AuthorizationRequest {
            address,
            state,
            pending: PendingLogin {
                nonce,
                verifier,
                to,
                since_ns: now.as_nanos(),
            },
        })
    }

    /// Finishes a login: exchanges the code and returns the user's verified claims. `redirect_uri` must be that of the
    /// authorization request.
    ///
    /// # Errors
    /// If the provider rejects the code, or the ID token is invalid.
    pub async fn finish_login(
        &self,
        pending: &PendingLogin,
        redirect_uri: &str,
        code: &str,
        now: Timestamp,
    ) -> Result<Claims, AuthError> {
        let provider = self.discover(now).await?;
        let tokens = self
            .exchange_code(&provider.discovery, pending, redirect_uri, code)
            .await?;

        // The ID token must be for this client, from this provider, and for this login.
        let token = Token::read(&tokens.id_token)?;
        token.check_claims(Some(&self.settings.client_id), now)?;
        let expected = [
            ("iss", &provider.discovery.issuer),
            ("nonce", &pending.nonce),
        ];
        for (name, value) in expected {
            if token.claims.get(name) != Some(&value.as_str().into()) {
                return Err(AuthError::Rejected(format!(
                    "the ID token belongs to another login: its {name} does not match"
                )));
            }
        }
        token.check_signature(&provider.keys, now).await?;

        // The user info only adds claims, so the login succeeds without it.
        let mut userinfo = Claims::new();
        if let (Some(address), Some(access_token)) =
            (&provider.discovery.userinfo_endpoint, &tokens.access_token)
        {
            match self.userinfo(address, access_token, &token.claims).await {
                Ok(claims) => userinfo = claims,
                Err(problem) => tracing::warn!("{problem}; using only the ID token's claims"),
            }
        }
        Ok(merge_claims(token.claims, userinfo))
    }

    /// Exchanges a code for tokens. The PKCE verifier proves that we started this login.
    async fn exchange_code(
        &self,
        discovery: &DiscoveryDocument,
        pending: &PendingLogin,
        redirect_uri: &str,
        code: &str,
    ) -> Result<TokenResponse, AuthError> {
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_uri),
            ("code_verifier", &pending.verifier),
        ];

        // A provider that lists no methods supports HTTP Basic authentication, as the specification says.
        let client_id = &self.settings.client_id;
        let auth_methods = discovery.token_endpoint_auth_methods_supported.as_deref();
        let uses_basic_auth = auth_methods.is_none_or(|auth_methods| {
            auth_methods
                .iter()
                .any(|method| method == "client_secret_basic")
        });
        let mut request =
            Request::post("/").header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        match &self.settings.client_secret {
            Some(secret) if uses_basic_auth => {
                let credentials = STANDARD.encode(format!(
                    "{}:{}",
                    form_encoded(client_id),
                    form_encoded(secret)
                ));
                request = request.header(
                    AUTHORIZATION,
                    sensitive_header(&format!("Basic {credentials}"))?,
                );
            }
            Some(secret) => {
                fields.extend([("client_id", client_id.as_str()), ("client_secret", secret)])
            }
            None => fields.push(("client_id", client_id)),
        }

        let address = &discovery.token_endpoint;
        let response = self
            .fetcher
            .send(&parse_url(address)?, request, form(&fields))
            .await
            .map_err(unavailable)?;
        match response.status() {
            StatusCode::OK => serde_json::from_slice(response.body()).map_err(|error| {
                AuthError::Rejected(format!("{address} sent no ID token: {error}"))
            }),
            status if status.is_server_error() => Err(AuthError::Unavailable(format!(
                "{address} returned {status}"
            ))),
            status => Err(AuthError::Rejected(format!(
                "{address} returned {status}: {}",
                oauth_error(response.body())
            ))),
        }
    }

    /// The claims of the UserInfo endpoint: many providers put little more than the subject into the ID token.
    async fn userinfo(
        &self,
        address: &str,
        access_token: &str,
        id_token: &Claims,
    ) -> Result<Claims, Problem> {
        let error_text = |error| match error {
            AuthError::Rejected(error_text) | AuthError::Unavailable(error_text) => error_text,
        };

        let header = sensitive_header(&format!("Bearer {access_token}")).map_err(error_text)?;
        let request = Request::get("/").header(AUTHORIZATION, header);
        let response = self
            .fetcher
            .send(&Web::parse(address)?, request, String::new())
            .await;
        let response = response.map_err(unavailable).map_err(error_text)?;

        // The response is not signed, so it counts only if it is about the ID token's subject.
        let claims: Claims = serde_json::from_slice(response.body()).unwrap_or_default();
        if response.status() != StatusCode::OK || claims.get("sub") != id_token.get("sub") {
            return Err(format!("{address} returned no matching user info"));
        }
        Ok(claims)
    }

    /// The provider's metadata, from the cache or else from its discovery document.
    async fn discover(&self, now: Timestamp) -> Result<Arc<ProviderMetadata>, AuthError> {
        let cached = lock(&self.provider).clone();
        if let Some(provider) = cached
            && now - provider.fetched_at < DISCOVERY_TTL
        {
            return Ok(provider);
        }

        let issuer = self.settings.issuer.trim_end_matches('/');
        let address = format!("{issuer}{DISCOVERY_PATH}");
        let text = self
            .fetcher
            .get(&Address::Web(parse_url(&address)?))
            .await
            .map_err(unavailable)?;
        let discovery: DiscoveryDocument = serde_json::from_slice(&text).map_err(|error| {
            AuthError::Unavailable(format!(
                "{address} is not an OIDC discovery document: {error}"
            ))
        })?;
        if discovery.issuer.trim_end_matches('/') != issuer {
            let actual_issuer = &discovery.issuer;
            return Err(AuthError::Unavailable(format!(
                "{address} gives the issuer {actual_issuer}; is that what --oidc-issuer should be?"
            )));
        }

        let sources = [discovery.jwks_uri.clone()];
        // The epoch counts changes of the keys. Nothing watches those of this provider, so it gets one of its own.
        let epoch = Arc::default();
        let keys = KeySources::new(&sources, self.fetcher.clone(), DISCOVERY_TTL, &epoch, None)
            .map_err(unavailable)?;
        let provider = Arc::new(ProviderMetadata {
            fetched_at: now,
            discovery,
            keys,
        });
        *lock(&self.provider) = Some(provider.clone());
        Ok(provider)
    }
}

/// Merges the claims of the ID token and the user info. The ID token takes precedence, but a claim that either side
/// calls unverified is dropped, so that it is not shown as the user's name either.
fn merge_claims(mut id_token: Claims, mut userinfo: Claims) -> Claims {
    for (name, flag) in VERIFIABLE_CLAIMS {
        if why_unverified(&id_token, name).is_some() || why_unverified(&userinfo, name).is_some() {
            id_token.remove(name);
            userinfo.remove(name);
            id_token.insert(flag.into(), false.into());
        }
    }
    userinfo.extend(id_token);
    userinfo
}

/// 256 random bits in URL-safe base64.
fn random_token() -> Result<String, AuthError> {
    let bytes = new_secret().ok_or_else(|| {
        AuthError::Unavailable("the system's random number generator failed".into())
    })?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

fn parse_url(address: &str) -> Result<Web, AuthError> {
    Web::parse(address).map_err(unavailable)
}

/// A transient error. Its hint must name the CA flag of OIDC instead of that of JWKS sources.
fn unavailable(problem: Problem) -> AuthError {
    AuthError::Unavailable(problem.replace("--jwt-ca", "--oidc-ca"))
}

/// A header value that is marked sensitive, so that logs redact it.
fn sensitive_header(text: &str) -> Result<HeaderValue, AuthError> {
    let mut value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| {
        AuthError::Rejected(
            "a secret contains characters that are invalid in an HTTP header".into(),
        )
    })?;
    value.set_sensitive(true);
    Ok(value)
}

/// Encodes fields as a form body or a query string.
fn form(fields: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(fields)
        .finish()
}

fn form_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// The `error` and `error_description` of an OAuth error response.
fn oauth_error(response: &Bytes) -> String {
    let body: serde_json::Value = serde_json::from_slice(response).unwrap_or_default();
    let text = |name: &str| {
        body.get(name)
            .and_then(|text| text.as_str())
            .unwrap_or_default()
            .to_owned()
    };
    [text("error"), text("error_description")]
        .join(" ")
        .trim()
        .chars()
        .take(200)
        .collect()
}
