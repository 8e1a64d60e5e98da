//! The first check, before a call is decoded: who calls. Wrong credentials, and strangers where they are not welcome, come no further.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, Request};
use mainstay_access::{ApiKey, Caller, Needs, Unproven, methods};
use mainstay_base::sync::lock;
use mainstay_base::{Certificate, Live, Timestamp};
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_node::metrics::Cached;
use mainstay_node::service::Access;
use mainstay_runtime::Runtime;
use tonic::body::Body;

use super::admit::too_many;
use super::credentials::{self, Given, NoHolder, ended};
use super::memory::{Epochs, Holder, Known, Last, Memory};
use super::rates::Rate;
use super::shown::{Kept, Shown};
use super::strangers::Strangers;
use super::{Deed, rule};
use crate::Config;
use crate::status::{Answer, Refusal};
use crate::trace::Budget;
use crate::workflow_service::Frontend;

/// Wrong credentials from one address: twice as many at once, then so many a second; each that is beyond is answered late.
const WRONG_PER_SECOND: u32 = 5;
const WRONG_PAUSE: Duration = Duration::from_secs(1);
/// With these one finds out what would happen if credentials were asked for, so they are no calls that would be missed.
const ABOUT_ONESELF: [&str; 2] = ["EnforceAccess", "WhoAmI"];
/// How often a second the cluster is asked for keys that this node does not know.
const UNHEARD_PER_SECOND: u32 = 20;
/// Addresses that are told apart there, and namespaces that have limits of their own.
const ADDRESSES: usize = 10_000;
const NAMESPACES: usize = 10_000;
/// So many seconds' descriptions of worker deployments may come at once.
const DEPLOYMENT_READS_BURST: i64 = 10;
/// Refusals a second that are logged.
const LOGGED_PER_SECOND: u32 = 5;
const DEAF: &str =
    "this node has not heard from the cluster for some seconds, so a key may have been revoked meanwhile";

/// What the checks remember.
pub(crate) struct Gate {
    memory: Memory,
    rates_of_keys: Mutex<BTreeMap<String, Arc<Rate>>>,
    rates_of_namespaces: Cached<String, Rate>,
    namespace_rps: Live<u32>,
    deployment_reads: Cached<String, Rate>,
    wrong: Cached<Option<IpAddr>, Rate>,
    unheard_of: Rate,
    logged: Budget,
    pub(crate) strangers: Strangers,
}

/// Whose credentials they are; nobody's if there are none.
pub(super) type Found = Result<Option<Holder>, Unproven>;

impl Gate {
    /// `seed` is random.
    pub(crate) fn new(config: &Config, seed: u64) -> Self {
        Self {
            memory: Memory::new(seed),
            rates_of_keys: Mutex::default(),
            rates_of_namespaces: Cached::new(NAMESPACES),
            namespace_rps: config.namespace_rps.clone(),
            deployment_reads: Cached::new(NAMESPACES),
            wrong: Cached::new(ADDRESSES),
            unheard_of: Rate::new(UNHEARD_PER_SECOND),
            logged: Budget::new(LOGGED_PER_SECOND),
            strangers: Strangers::default(),
        }
    }

    /// The limit of a namespace, if there is one.
    pub(super) fn rate_of_namespace(&self, name: &str) -> Option<Arc<Rate>> {
        let per_second = self.namespace_rps.get();
        if per_second == 0 || name.is_empty() {
            return None;
        }
        let rate = self.rates_of_namespaces.get(name, |_| Rate::new(per_second));
        rate.set(per_second);
        Some(rate)
    }

    /// Counts a description of a namespace's worker deployments at one of several nodes that share the limit. False if there were too many.
    pub(crate) fn may_read_deployments(&self, namespace: &str, per_second: u32, nodes: u32, now: Timestamp) -> bool {
        if per_second == 0 {
            return true;
        }
        let make = |_: Option<&str>| Rate::with_burst(per_second, DEPLOYMENT_READS_BURST);
        let rate = self.deployment_reads.get(namespace, make);
        rate.set(per_second);
        rate.admits(true, nodes, now)
    }

    /// The limit of a key, which all its connections share.
    fn rate_of_key(&self, id: &str, per_second: u32) -> Option<Arc<Rate>> {
        if per_second == 0 {
            return None;
        }
        let mut rates = lock(&self.rates_of_keys);
        // Those that nobody holds any more are of keys that nobody uses.
        rates.retain(|known, rate| known == id || Arc::strong_count(rate) > 1);
        Some(Arc::clone(rates.entry(id.to_owned()).or_insert_with(|| Arc::new(Rate::new(per_second)))))
    }
}

/// Whether strangers may call a method. One that does not exist may tell them so.
fn is_for_strangers(service: &str, method: &str) -> bool {
    methods::needs(service, method).is_none_or(|needs| needs == Needs::Nothing)
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Whether callers must prove who they are.
    pub(crate) fn asks_for_credentials(&self) -> bool {
        self.config.callers.are_asked || self.service.access().settings.enforced
    }

    /// Finds out who makes a call, and puts the caller into the request's extensions. `last` is what the connection knows of its client.
    ///
    /// # Errors
    /// If the credentials are wrong or cannot be checked now, or if there are none and the method is not for strangers.
    pub(crate) async fn meet(
        &self,
        service: &str,
        method: &str,
        request: &mut Request<Body>,
        last: Option<&Last>,
    ) -> Answer<()> {
        let now = R::wall_clock();
        let client = last.map(|last| last.client).or_else(|| request.extensions().get().copied());
        if self.config.callers.audit.is_some()
            && let Some(client) = client
        {
            request.extensions_mut().insert(client);
        }
        // These come first: a change that comes while this looks is seen by the call when it waits.
        let epochs = rule::waits(method).then(|| self.all_epochs());
        let found = self.find(Shown::with(request), last, now).await;
        match found {
            Ok(Some(Holder { caller, rate, .. })) => {
                if rate.is_some_and(|rate| !rate.admits(rule::is_limited(method), self.service.living_nodes(), now)) {
                    return Err(too_many());
                }
                if let Some(epochs) = epochs {
                    let kept = Kept::new(Shown::with(request), epochs, (now, caller.until));
                    request.extensions_mut().insert(Arc::new(kept));
                }
                request.extensions_mut().insert(caller);
                Ok(())
            }
            Ok(None) if !self.asks_for_credentials() => {
                if !methods::needs_nothing(service, method) && !ABOUT_ONESELF.contains(&method) {
                    self.gate.strangers.count(
                        client.map(|client| client.ip()),
                        named_namespace(request.headers()),
                        now,
                    );
                }
                Ok(())
            }
            Ok(None) | Err(Unproven::NotYet(_)) if is_for_strangers(service, method) => Ok(()),
            Ok(None) => Err(self.turn_away(service, method, request, client, &why_nobody(request))),
            Err(Unproven::NotYet(reason)) => {
                if self.gate.logged.take(now) {
                    tracing::warn!(
                        component = "frontend",
                        operation = method,
                        reason,
                        "a caller cannot be checked yet"
                    );
                }
                Err(Error::Unavailable(format!("callers cannot be checked yet: {reason}")).into())
            }
            Err(Unproven::Refused(reason)) => {
                let refusal = self.turn_away(service, method, request, client, &reason);
                let address = client.map(|client| client.ip());
                if !self.gate.wrong.get(&address, |_| Rate::new(WRONG_PER_SECOND)).take(now) {
                    R::sleep(WRONG_PAUSE).await;
                }
                Err(refusal)
            }
        }
    }

    /// Who shows this.
    pub(super) async fn find(&self, shown: Shown<'_>, last: Option<&Last>, now: Timestamp) -> Found {
        match self.recognise(shown, last, now) {
            Some(found) => found,
            None => self.find_out(shown.authorization, last, now).await,
        }
    }

    /// Who shows this, if it takes no time to tell. None for credentials that must be looked at.
    pub(super) fn recognise(&self, shown: Shown<'_>, last: Option<&Last>, now: Timestamp) -> Option<Found> {
        if let Some(caller) = shown.vouched {
            return Some(self.still_holds(caller, now));
        }
        let identify = self.config.callers.identify.as_ref();
        if let Some(value) = credentials_of(shown.authorization, identify.is_some()) {
            let epochs = self.epochs(value);
            let known = match last.and_then(|last| last.get(value, epochs, now)) {
                Some(known) => known,
                None => {
                    let known = self.gate.memory.get(value, epochs, now)?;
                    last.into_iter().for_each(|last| last.put(&known));
                    known
                }
            };
            return Some(self.answer_of(&known));
        }
        let (Some(identify), Some(certificate)) = (identify, shown.certificate) else {
            return Some(Ok(None));
        };
        let find = || identify.certificate(certificate).map(Arc::new);
        let caller = match last {
            Some(last) => last.holder_of(certificate, identify.epoch(), find),
            None => find(),
        };
        Some(Ok(caller.map(|caller| Holder { caller, rate: None, is_of_cluster: false })))
    }

    /// A caller whom another way in vouches for; it need not know that a key has ended.
    fn still_holds(&self, caller: &Arc<Caller>, now: Timestamp) -> Found {
        if !caller.key_id.is_empty()
            && let Some(end) = ended(&self.service.access(), caller, now)
        {
            return Err(Unproven::Refused(end));
        }
        Ok(Some(Holder { caller: Arc::clone(caller), rate: None, is_of_cluster: false }))
    }

    /// What answers about credentials depend on.
    pub(super) fn all_epochs(&self) -> Epochs {
        (self.service.access().epoch, self.epoch_of_login())
    }

    /// What an answer about these credentials depends on. Tokens do not depend on keys.
    fn epochs(&self, value: &[u8]) -> Epochs {
        (if credentials::is_key(value) { self.service.access().epoch } else { 0 }, self.epoch_of_login())
    }

    fn epoch_of_login(&self) -> u64 {
        self.config.callers.identify.as_ref().map_or(0, |identify| identify.epoch())
    }

    fn answer_of(&self, known: &Known) -> Found {
        match &known.holder {
            Err(reason) => Err(Unproven::Refused(reason.clone())),
            Ok(holder) if holder.is_of_cluster && !self.service.hears_of_access() => Err(Unproven::NotYet(DEAF.into())),
            Ok(holder) => Ok(Some(holder.clone())),
        }
    }

    /// Checks credentials that nobody remembers.
    async fn find_out(&self, given: Option<&HeaderValue>, last: Option<&Last>, now: Timestamp) -> Found {
        let Some(value) = given else { return Ok(None) };
        // The epochs come first: a change that comes while this looks makes what it finds worthless.
        let (value, epochs) = (value.as_bytes(), self.epochs(value.as_bytes()));
        let found = match Given::of(value) {
            Given::Key(text) => self.holder_of_key(text, now).await,
            Given::Token(text) => self.holder_of_token(text, now).await,
            Given::Other => Err(Unproven::Refused("the authorization header is not \"Bearer TOKEN\"".into())),
        };
        let holder = match &found {
            Ok(holder) => Ok(holder.clone()),
            Err(Unproven::Refused(reason)) => Err(reason.clone()),
            Err(Unproven::NotYet(_)) => return found.map(Some),
        };
        let known = Arc::new(Known::new(value, epochs, now, holder));
        self.gate.memory.put(&known, now);
        last.into_iter().for_each(|last| last.put(&known));
        found.map(Some)
    }

    async fn holder_of_token(&self, text: &str, now: Timestamp) -> Result<Holder, Unproven> {
        let Some(identify) = &self.config.callers.identify else {
            return Err(Unproven::Refused("no login system is set up, and this is no API key".into()));
        };
        let caller = Arc::new(identify.token(text, now).await?);
        Ok(Holder { caller, rate: None, is_of_cluster: false })
    }

    async fn holder_of_key(&self, text: &str, now: Timestamp) -> Result<Holder, Unproven> {
        let key =
            ApiKey::parse(text).map_err(|problem| Unproven::Refused(format!("the API key is damaged: {problem}")))?;
        let mut found = self.look_up(&self.service.access(), &key, now);
        if let Err(NoHolder::Unknown(_)) = found {
            // One from a file of this node is no row of the cluster.
            if self.config.callers.identify.is_some()
                && let Ok(holder) = self.holder_of_token(text, now).await
            {
                return Ok(holder);
            }
            // It may be so new that only other nodes have heard of it. Whoever tries many keys gets no such effort.
            if !self.gate.unheard_of.take(now) {
                return Err(Unproven::NotYet("too many unknown API keys are tried".into()));
            }
            let newest = self.service.newest_access().await.map_err(|error| Unproven::NotYet(error.to_string()))?;
            found = self.look_up(&newest, &key, now);
        }
        match found {
            Err(NoHolder::Ended(reason)) => Err(Unproven::Refused(reason)),
            _ if !self.service.hears_of_access() => Err(Unproven::NotYet(DEAF.into())),
            Err(NoHolder::Unknown(reason)) => Err(Unproven::Refused(reason)),
            Ok(holder) => {
                self.service.key_used(key.id());
                Ok(holder)
            }
        }
    }

    fn look_up(&self, access: &Access, key: &ApiKey, now: Timestamp) -> Result<Holder, NoHolder> {
        let unknown = || NoHolder::Unknown(format!("there is no API key with the id {}", key.id()));
        let record = access.keys.get(key.id()).ok_or_else(unknown)?;
        let caller = Arc::new(credentials::holder_of(key, record, now)?);
        let rate = self.gate.rate_of_key(key.id(), record.calls_per_second);
        Ok(Holder { caller, rate, is_of_cluster: true })
    }

    /// Logs why, which the caller does not hear.
    fn turn_away(
        &self,
        service: &str,
        method: &str,
        request: &Request<Body>,
        address: Option<SocketAddr>,
        reason: &str,
    ) -> Refusal {
        let now = R::wall_clock();
        if self.gate.logged.take(now) {
            let from = address.map(|address| address.to_string()).unwrap_or_default();
            tracing::warn!(component = "frontend", operation = method, from, reason, "a caller was refused");
        }
        if let Some(audit) = &self.config.callers.audit {
            audit.record(&Deed {
                at: now,
                caller: None,
                address,
                method,
                kind: rule::kind_of(methods::needs(service, method).unwrap_or(Needs::Nothing), method),
                namespace: named_namespace(request.headers()),
                subject: "",
                workflow_id: "",
                run_id: "",
                refusal: Some(reason),
                failure: None,
            });
        }
        Refusal::Unauthorized
    }
}

/// The namespace that a client says it is about, before anything is decoded.
pub(crate) fn named_namespace(headers: &HeaderMap) -> &str {
    headers.get("temporal-namespace").and_then(|name| name.to_str().ok()).unwrap_or_default()
}

/// Why a request has no caller.
fn why_nobody(request: &Request<Body>) -> String {
    if let Some(certificate) = request.extensions().get::<Arc<Certificate>>() {
        return format!("no rule gives a role to the certificate of {}", certificate.common_name);
    }
    let has_token = request.headers().get(AUTHORIZATION).is_some_and(|value| !credentials::is_empty(value.as_bytes()));
    if has_token { "a token, and no login system is set up that knows it" } else { "no credentials" }.into()
}

/// The value of the `authorization` header, if anybody here could say whose it is. Where no login system is set up, tokens of others are
/// ignored: many clients send some to every server.
fn credentials_of(given: Option<&HeaderValue>, knows_tokens: bool) -> Option<&[u8]> {
    let value = given?.as_bytes();
    (credentials::is_key(value) || knows_tokens && !credentials::is_empty(value)).then_some(value)
}
