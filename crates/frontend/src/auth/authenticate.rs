//! Authentication: identifies the caller before the request is decoded. Invalid credentials stop here, as do anonymous
//! calls where credentials are required.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request};
use mainstay_access::{ApiKey, AuthError, Caller, Needs, methods};
use mainstay_base::sync::lock;
use mainstay_base::{Certificate, Knob, Live, Timestamp};
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_node::metrics::HandleCache;
use mainstay_node::service::Access;
use mainstay_runtime::Runtime;
use tonic::body::Body;

use super::anonymous::AnonymousCalls;
use super::authorize::rate_limit_exceeded;
use super::bearer::{self, Bearer, KeyError, key_invalidity};
use super::cache::{CacheEntry, ConnectionCache, Epochs, Identity, SharedCache};
use super::rate_limiter::RateLimiter;
use super::request::{Credentials, SavedCredentials};
use super::{AuditEvent, policy};
use crate::Config;
use crate::status::{CallResult, Refusal};
use crate::trace::Budget;
use crate::workflow_service::Frontend;

/// Brute-force throttling: failed authentications per second and address, with a burst of twice that. Further failures
/// are delayed by `FAILURE_DELAY`.
const FAILURES_PER_SECOND: u32 = 5;
const FAILURE_DELAY: Knob<Duration> = Knob::near(
    "frontend auth authenticate: failure delay",
    Duration::from_secs(1),
);
/// Operators call these to preview enforcement, so they are not reported as anonymous traffic.
const PREVIEW_METHODS: [&str; 2] = ["EnforceAccess", "WhoAmI"];
/// Rate limit for asking the cluster about keys that this node does not know.
const UNKNOWN_KEYS_PER_SECOND: u32 = 20;
/// Bounds on the number of per-address and per-namespace rate limiters.
const ADDRESSES: usize = 10_000;
const NAMESPACES: usize = 10_000;
/// Burst for reads of worker deployments, in seconds' worth of the limit.
const DEPLOYMENT_READS_BURST: i64 = 10;
/// Rate limit for log lines about failed authentication.
const LOGGED_PER_SECOND: u32 = 5;
const STALE_KEYS: &str = "this node has lost contact with the cluster, so it cannot rule out that the API key was revoked; \
     `mainstay cluster check` says why";

/// State that all connections share: the credential cache, the rate limiters and the count of anonymous calls.
pub(crate) struct AuthState {
    cache: SharedCache,
    /// The rate limiters of API keys, by key id.
    key_limiters: Mutex<BTreeMap<String, Arc<RateLimiter>>>,
    namespace_limiters: HandleCache<String, RateLimiter>,
    /// The rate limit of the namespaces that have none in `overrides`. Zero means no limit.
    namespace_rps: Live<u32>,
    overrides: crate::NamespaceOverrides,
    /// The rate limiters for reads of worker deployments, by namespace.
    deployment_reads: HandleCache<String, RateLimiter>,
    /// The rate limiters for failed authentications, by client address.
    failures: HandleCache<Option<IpAddr>, RateLimiter>,
    /// Limits how often this node asks the cluster about a key that it does not know.
    unknown_keys: RateLimiter,
    /// Limits the log lines about failed and unavailable authentication.
    logged: Budget,
    pub(crate) anonymous: AnonymousCalls,
}

/// The result of authentication; `Ok(None)` if the call is anonymous.
pub(super) type Resolution = Result<Option<Identity>, AuthError>;

impl AuthState {
    /// `seed` must be random: it keys the cache's hash.
    pub(crate) fn new(config: &Config, seed: u64) -> Self {
        Self {
            cache: SharedCache::new(seed),
            key_limiters: Mutex::default(),
            namespace_limiters: HandleCache::new(NAMESPACES),
            namespace_rps: config.namespace_rps.clone(),
            overrides: config.overrides.clone(),
            deployment_reads: HandleCache::new(NAMESPACES),
            failures: HandleCache::new(ADDRESSES),
            unknown_keys: RateLimiter::new(UNKNOWN_KEYS_PER_SECOND),
            logged: Budget::new(LOGGED_PER_SECOND),
            anonymous: AnonymousCalls::default(),
        }
    }

    /// The rate limiter of a namespace, if a limit is set.
    pub(super) fn namespace_limiter(&self, name: &str) -> Option<Arc<RateLimiter>> {
        let per_second = self
            .overrides
            .get(name)
            .map_or_else(|| self.namespace_rps.get(), |overridden| overridden.rps);
        if per_second == 0 || name.is_empty() {
            return None;
        }

        let rate = self
            .namespace_limiters
            .get(name, |_| RateLimiter::new(per_second));
        // The limit may have changed since the limiter was created.
        rate.set(per_second);
        Some(rate)
    }

    /// Rate-limits reads of a namespace's worker deployments. `nodes` share the limit. False if it is exceeded.
    pub(crate) fn may_read_deployments(
        &self,
        namespace: &str,
        per_second: u32,
        nodes: u32,
        now: Timestamp,
    ) -> bool {
        if per_second == 0 {
            return true;
        }

        let make = |_: Option<&str>| RateLimiter::with_burst(per_second, DEPLOYMENT_READS_BURST);
        let rate = self.deployment_reads.get(namespace, make);
        rate.set(per_second);
        rate.admits(true, nodes, now)
    }

    /// The rate limiter of an API key, shared by all connections that use the key.
    fn key_limiter(&self, id: &str, per_second: u32) -> Option<Arc<RateLimiter>> {
        if per_second == 0 {
            return None;
        }

        let mut limiters = lock(&self.key_limiters);
        // Drop the limiters that no cache entry refers to.
        limiters.retain(|key_id, limiter| key_id == id || Arc::strong_count(limiter) > 1);

        let limiter = limiters
            .entry(id.to_owned())
            .or_insert_with(|| Arc::new(RateLimiter::new(per_second)));
        Some(Arc::clone(limiter))
    }
}

/// Whether a method allows anonymous calls. Unknown methods do, so that the client gets UNIMPLEMENTED.
fn is_public(service: &str, method: &str) -> bool {
    methods::needs(service, method).is_none_or(|needs| needs == Needs::Nothing)
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Whether authentication is required, by this node's flags or by the cluster's setting.
    pub(crate) fn requires_auth(&self) -> bool {
        self.config.auth.is_required || self.service.access().settings.enforced
    }

    /// Authenticates a request and stores the caller in its extensions. `connection` caches the client's last
    /// credentials.
    ///
    /// # Errors
    /// If the credentials are invalid or cannot be verified now, or are missing and the method is not public.
    pub(crate) async fn authenticate(
        &self,
        service: &str,
        method: &str,
        request: &mut Request<Body>,
        connection: Option<&ConnectionCache>,
    ) -> CallResult<()> {
        self.authenticate_as(service, method, is_public, request, connection)
            .await
    }

    /// Authenticates a request on an HTTP route that needs a role. Its method need not be one of the service's, so
    /// [`Self::authenticate`] would take it for an unknown one and let an anonymous request pass.
    ///
    /// # Errors
    /// If the credentials are invalid or cannot be verified now, or are missing while authentication is required.
    pub(crate) async fn authenticate_route(
        &self,
        service: &str,
        method: &str,
        request: &mut Request<Body>,
    ) -> CallResult<()> {
        let never_public = |_: &str, _: &str| false;
        self.authenticate_as(service, method, never_public, request, None)
            .await
    }

    /// Identifies the caller of a request, charges its rate limit, and adds it to the request's extensions. A call
    /// without credentials passes if authentication is optional, or if `is_public` says so of its service and method.
    ///
    /// It is the common part of [`Self::authenticate`] and [`Self::authenticate_route`].
    async fn authenticate_as(
        &self,
        service: &str,
        method: &str,
        is_public: fn(&str, &str) -> bool,
        request: &mut Request<Body>,
        connection: Option<&ConnectionCache>,
    ) -> CallResult<()> {
        let now = R::wall_clock();
        let client = connection
            .map(|connection| connection.client)
            .or_else(|| request.extensions().get().copied());
        if self.config.auth.audit.is_some()
            && let Some(client) = client
        {
            request.extensions_mut().insert(client);
        }

        // The epochs count changes of the API keys and of the authenticator's rules. They are read first, so that a
        // change during authentication wakes the waiting call.
        let epochs = policy::is_long_running(method).then(|| self.all_epochs());
        // Diagnostic methods accept the keys that this node last knew, so that they work without a quorum.
        let credentials = Credentials {
            may_be_stale: policy::is_diagnostic(method),
            ..Credentials::with(request)
        };
        let resolution = self.resolve(credentials, connection, now).await;

        match resolution {
            Ok(Some(Identity { caller, rate, .. })) => {
                // The live nodes share the caller's rate limit. Responses of workers are counted, but never refused.
                if let Some(rate) = rate
                    && !rate.admits(policy::is_limited(method), self.service.living_nodes(), now)
                {
                    return Err(rate_limit_exceeded(Some(&caller.name)));
                }

                // A long-running call keeps its credentials, to be reauthorized while it waits.
                if let Some(epochs) = epochs {
                    let saved = SavedCredentials::new(
                        Credentials::with(request),
                        epochs,
                        now,
                        caller.until,
                    );
                    request.extensions_mut().insert(Arc::new(saved));
                }
                request.extensions_mut().insert(caller);
                Ok(())
            }
            Ok(None) if !self.requires_auth() => {
                // Count the calls that would fail if authentication became required.
                if !methods::needs_nothing(service, method) && !PREVIEW_METHODS.contains(&method) {
                    self.auth.anonymous.count(
                        client.map(|client| client.ip()),
                        named_namespace(request.headers()),
                        now,
                    );
                }
                Ok(())
            }
            Ok(None) | Err(AuthError::Unavailable(_)) if is_public(service, method) => Ok(()),
            Ok(None) => Err(self.reject(service, method, request, client, &why_anonymous(request))),
            Err(AuthError::Unavailable(reason)) => {
                // The warning is rate-limited.
                if self.auth.logged.take(now) {
                    tracing::warn!(
                        component = "frontend",
                        operation = method,
                        reason,
                        "authentication is temporarily unavailable"
                    );
                }
                Err(Error::Unavailable(format!(
                    "authentication is temporarily unavailable: {reason}"
                ))
                .into())
            }
            Err(AuthError::Rejected(reason)) => {
                let refusal = self.reject(service, method, request, client, &reason);

                // Slow down an address that fails too often, against brute force.
                let address = client.map(|client| client.ip());
                let is_within_limit = self
                    .auth
                    .failures
                    .get(&address, |_| RateLimiter::new(FAILURES_PER_SECOND))
                    .take(now);
                if !is_within_limit {
                    R::sleep(FAILURE_DELAY.get()).await;
                }
                Err(refusal)
            }
        }
    }

    /// Resolves credentials to an identity: from the cache, or by verifying them.
    pub(super) async fn resolve(
        &self,
        credentials: Credentials<'_>,
        connection: Option<&ConnectionCache>,
        now: Timestamp,
    ) -> Resolution {
        match self.resolve_cached(credentials, connection, now) {
            Some(resolution) => resolution,
            None => self.verify(credentials, connection, now).await,
        }
    }

    /// The fast path of [`Self::resolve`], which never waits. `None` on a cache miss, and `Some(Ok(None))` for an
    /// anonymous call.
    ///
    /// A pre-authenticated caller takes precedence over the `authorization` header, and the header
    /// over a client certificate.
    pub(super) fn resolve_cached(
        &self,
        credentials: Credentials<'_>,
        connection: Option<&ConnectionCache>,
        now: Timestamp,
    ) -> Option<Resolution> {
        if let Some(caller) = credentials.preauthenticated {
            return Some(self.check_preauthenticated(caller, now));
        }

        let authenticator = self.config.auth.authenticator.as_ref();
        if let Some(value) = credentials_of(credentials.authorization, authenticator.is_some()) {
            // An entry counts only if the API keys or the authenticator have not changed since it was made.
            let epochs = self.epochs(value);
            let entry = match connection.and_then(|connection| connection.get(value, epochs, now)) {
                Some(entry) => entry,
                None => {
                    let entry = self.auth.cache.get(value, epochs, now)?;
                    if let Some(connection) = connection {
                        connection.put(&entry);
                    }
                    entry
                }
            };
            // Unless `may_be_stale`, a cached API key is not accepted if this node may have missed its revocation.
            return Some(self.resolution_of(&entry, credentials.may_be_stale));
        }

        let (Some(authenticator), Some(certificate)) = (authenticator, credentials.certificate)
        else {
            return Some(Ok(None));
        };
        let find = || authenticator.certificate(certificate).map(Arc::new);
        let caller = match connection {
            Some(connection) => {
                connection.certificate_caller(certificate, authenticator.epoch(), find)
            }
            None => find(),
        };
        Some(Ok(caller.map(|caller| Identity {
            caller,
            rate: None,
            is_from_cluster: false,
        })))
    }

    /// Checks a pre-authenticated caller's key for revocation and ended grants, which its transport may not have noticed.
    fn check_preauthenticated(&self, caller: &Arc<Caller>, now: Timestamp) -> Resolution {
        if !caller.key_id.is_empty()
            && let Some(end) = key_invalidity(&self.service.access(), caller, now)
        {
            return Err(AuthError::Rejected(end));
        }

        let caller = match self.current_caller(caller) {
            Cow::Borrowed(_) => Arc::clone(caller),
            Cow::Owned(reduced) => Arc::new(reduced),
        };

        Ok(Some(Identity {
            caller,
            rate: None,
            is_from_cluster: false,
        }))
    }

    /// A caller that was authenticated earlier, with those of its roles that its API key still has.
    pub(super) fn current_caller<'a>(&self, caller: &'a Caller) -> Cow<'a, Caller> {
        if caller.key_id.is_empty() {
            return Cow::Borrowed(caller);
        }
        bearer::with_current_grants(&self.service.access(), caller)
    }

    /// The current epochs of API keys and of the authenticator.
    pub(super) fn all_epochs(&self) -> Epochs {
        (self.service.access().epoch, self.authenticator_epoch())
    }

    /// The epochs that a cache entry for these credentials depends on. Tokens do not depend on API keys.
    fn epochs(&self, value: &[u8]) -> Epochs {
        let keys_epoch = if bearer::is_key(value) {
            self.service.access().epoch
        } else {
            0
        };
        (keys_epoch, self.authenticator_epoch())
    }

    /// The authenticator's epoch, which advances when its rules or its JWKS change. Zero without one.
    fn authenticator_epoch(&self) -> u64 {
        self.config
            .auth
            .authenticator
            .as_ref()
            .map_or(0, |authenticator| authenticator.epoch())
    }

    /// The result that a cache entry stands for. Unless `may_be_stale` is set, an API key of the
    /// cluster is not accepted while this node could have missed its revocation.
    fn resolution_of(&self, entry: &CacheEntry, may_be_stale: bool) -> Resolution {
        match &entry.identity {
            Err(reason) => Err(AuthError::Rejected(reason.clone())),
            Ok(identity)
                if identity.is_from_cluster
                    && !may_be_stale
                    && !self.service.is_access_current() =>
            {
                Err(AuthError::Unavailable(STALE_KEYS.into()))
            }
            Ok(identity) => Ok(Some(identity.clone())),
        }
    }

    /// Verifies credentials after a cache miss, and caches an acceptance or a rejection. If verification
    /// is unavailable, nothing is cached.
    async fn verify(
        &self,
        credentials: Credentials<'_>,
        connection: Option<&ConnectionCache>,
        now: Timestamp,
    ) -> Resolution {
        let Some(value) = credentials.authorization else {
            return Ok(None);
        };
        let value = value.as_bytes();

        // The epochs count changes of the API keys and of the authenticator's rules. They are read first, so that a
        // change during verification invalidates the entry.
        let epochs = self.epochs(value);
        let verified = match Bearer::of(value) {
            Bearer::Key(text) => {
                self.verify_api_key(text, credentials.may_be_stale, now)
                    .await
            }
            Bearer::Token(text) => self.verify_token(text, now).await,
            Bearer::Other => Err(AuthError::Rejected(
                "the authorization header is not \"Bearer TOKEN\"".into(),
            )),
        };

        let identity = match &verified {
            Ok(identity) => Ok(identity.clone()),
            Err(AuthError::Rejected(reason)) => Err(reason.clone()),
            Err(AuthError::Unavailable(_)) => return verified.map(Some),
        };
        let entry = Arc::new(CacheEntry::new(value, epochs, now, identity));
        self.auth.cache.put(&entry, now);
        if let Some(connection) = connection {
            connection.put(&entry);
        }

        verified.map(Some)
    }

    /// Verifies a bearer token with the node's authenticator. Without one, the token is rejected.
    async fn verify_token(&self, text: &str, now: Timestamp) -> Result<Identity, AuthError> {
        let Some(authenticator) = &self.config.auth.authenticator else {
            return Err(AuthError::Rejected(
                "the token is not an API key, and no identity provider is configured".into(),
            ));
        };

        let caller = Arc::new(authenticator.token(text, now).await?);
        Ok(Identity {
            caller,
            rate: None,
            is_from_cluster: false,
        })
    }

    /// Verifies an API key: against this node's replica of the keys and, if that does not know the
    /// key or its secret, against the authenticator and then the cluster's newest keys.
    ///
    /// With `may_be_stale`, a key is accepted even if this node cannot rule out that it was revoked.
    async fn verify_api_key(
        &self,
        text: &str,
        may_be_stale: bool,
        now: Timestamp,
    ) -> Result<Identity, AuthError> {
        let key = ApiKey::parse(text)
            .map_err(|problem| AuthError::Rejected(format!("malformed API key: {problem}")))?;

        let mut lookup = self.look_up(&self.service.access(), &key, now);
        if let Err(KeyError::Unknown(_)) = lookup {
            // Bootstrap admin keys come from a file of this node and have no row in the cluster.
            if self.config.auth.authenticator.is_some()
                && let Ok(identity) = self.verify_token(text, now).await
            {
                return Ok(identity);
            }

            // The key may be too new for this replica, so ask the leader. The rate limit keeps key guessing from
            // loading it.
            if !self.auth.unknown_keys.take(now) {
                return Err(AuthError::Unavailable(
                    "too many attempts with unknown API keys".into(),
                ));
            }
            let newest = self
                .service
                .newest_access()
                .await
                .map_err(|error| AuthError::Unavailable(error.to_string()))?;
            lookup = self.look_up(&newest, &key, now);
        }

        // An invalidation is final. Any other result needs a current replica, unless `may_be_stale`.
        match lookup {
            Err(KeyError::Invalidated(reason)) => Err(AuthError::Rejected(reason)),
            _ if !may_be_stale && !self.service.is_access_current() => {
                Err(AuthError::Unavailable(STALE_KEYS.into()))
            }
            Err(KeyError::Unknown(reason)) => Err(AuthError::Rejected(reason)),
            Ok(identity) => {
                self.service.key_used(key.id());
                Ok(identity)
            }
        }
    }

    /// Verifies a key against its record in `access`, and returns its caller and its rate limiter.
    fn look_up(&self, access: &Access, key: &ApiKey, now: Timestamp) -> Result<Identity, KeyError> {
        let unknown = || KeyError::Unknown(format!("there is no API key with the id {}", key.id()));
        let record = access.keys.get(key.id()).ok_or_else(unknown)?;
        let caller = Arc::new(bearer::verify_key(key, record, now)?);
        let rate = self.auth.key_limiter(key.id(), record.calls_per_second);
        Ok(Identity {
            caller,
            rate,
            is_from_cluster: true,
        })
    }

    /// Counts, logs and audits a failed authentication. The client does not learn the reason.
    fn reject(
        &self,
        service: &str,
        method: &str,
        request: &Request<Body>,
        address: Option<SocketAddr>,
        reason: &str,
    ) -> Refusal {
        count_failure(service, method);

        let now = R::wall_clock();
        // The warning is rate-limited.
        if self.auth.logged.take(now) {
            let from = address
                .map(|address| address.to_string())
                .unwrap_or_default();
            tracing::warn!(
                component = "frontend",
                operation = method,
                from,
                reason,
                "authentication failed"
            );
        }

        if let Some(audit) = &self.config.auth.audit {
            let needs = methods::needs(service, method).unwrap_or(Needs::Nothing);
            audit.record(&AuditEvent {
                address,
                namespace: named_namespace(request.headers()),
                refusal: Some(reason),
                ..AuditEvent::new(now, method, policy::kind_of(needs, method))
            });
        }

        Refusal::Unauthorized
    }
}

/// Counts a failed authentication. An unauthenticated client must not be able to create series, so the namespace that
/// it names is no label, and neither is an unknown method.
fn count_failure(service: &str, method: &str) {
    const UNKNOWN: &str = "_unknown_";
    let operation = match service.rsplit('.').next() {
        _ if methods::needs(service, method).is_none() => UNKNOWN.to_owned(),
        Some("OperatorService") => format!("Operator{method}"),
        Some("AdminService") => format!("Admin{method}"),
        _ => method.to_owned(),
    };

    let labels = [
        ("operation", operation),
        ("service_name", "frontend".into()),
        ("namespace", UNKNOWN.into()),
    ];
    metrics::counter!("service_errors_unauthorized", &labels).increment(1);
}

/// The namespace in the request's header. It is available before decoding, and untrusted.
pub(crate) fn named_namespace(headers: &HeaderMap) -> &str {
    headers
        .get("temporal-namespace")
        .and_then(|name| name.to_str().ok())
        .unwrap_or_default()
}

/// Why a request has no identity, for the log.
fn why_anonymous(request: &Request<Body>) -> String {
    if let Some(certificate) = request.extensions().get::<Arc<Certificate>>() {
        return format!(
            "no rule gives a role to the certificate of {}",
            certificate.common_name
        );
    }

    let has_token = request
        .headers()
        .get(AUTHORIZATION)
        .is_some_and(|value| !bearer::is_empty(value.as_bytes()));
    if has_token {
        "a token was sent, but no identity provider is configured".into()
    } else {
        "no credentials".into()
    }
}

/// The `authorization` header, if this server can verify it. Without an identity provider, foreign tokens are ignored:
/// many clients send one to every server.
fn credentials_of(header: Option<&HeaderValue>, has_authenticator: bool) -> Option<&[u8]> {
    let value = header?.as_bytes();
    let is_verifiable = bearer::is_key(value) || (has_authenticator && !bearer::is_empty(value));
    is_verifiable.then_some(value)
}
