//! The one HTTP client of a server, for Nexus, identity providers and traces. Requests follow `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod idle;
mod no_proxy;
mod tokens;

use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_ENCODING};
use http::{Request, Response};
use mainstay_nexus::address::Origin;
use mainstay_runtime::Quota;
use mainstay_runtime::http_client::{
    CallShares, HttpClient, HttpError, ResponseFuture, WithCredentials,
};
use mainstay_tls::{ClientPair, Pair};
use reqwest::redirect::Policy;
use rustls::{ClientConfig, RootCertStore};

/// Web application firewalls reject requests without one.
const USER_AGENT: &str = concat!("mainstay/", env!("CARGO_PKG_VERSION"));
/// Shorter than servers and load balancers usually keep an idle connection, so that a request seldom meets one that is closing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// What a client trusts, and how it identifies itself.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// A PEM bundle of the CAs to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The file with the bearer token for each origin.
    pub token_files: BTreeMap<(Origin, WithCredentials), PathBuf>,
    /// The certificate that requests [`WithCredentials`] present.
    pub pair: Option<Pair>,
    /// Whether it connects directly, whatever proxy the environment names.
    pub ignores_proxy: bool,
}

/// An [`HttpClient`] on real sockets.
#[derive(Debug, Default)]
pub struct Client {
    options: Options,
    /// The CAs from `Options::ca_file`.
    own_roots: Option<RootCertStore>,
    /// The pools of requests without the client certificate, and of those with it. Each is made at its first request,
    /// since reading the system's CAs would slow down every start.
    pools: [OnceLock<Result<Pools, String>>; 2],
    certificate: Option<Arc<ClientPair>>,
    kept: idle::KeptOrigins,
    /// The value of `NO_PROXY`.
    no_proxy: String,
}

/// The connection pools for one TLS configuration.
#[derive(Debug)]
struct Pools {
    /// Uses the proxy that the environment names, if any.
    remote: reqwest::Client,
    /// Connects directly: for loopback, which a proxy would take for its own, and for what is exempt from the proxy.
    local: reqwest::Client,
    /// The same two without idle connections.
    remote_once: reqwest::Client,
    local_once: reqwest::Client,
}

impl Client {
    /// Creates a client. It reads each file of `options` once, so that a mistake shows before the first request.
    ///
    /// # Errors
    /// If a file cannot be used; the text names it.
    pub fn new(options: Options) -> Result<Self, String> {
        for path in options.token_files.values() {
            tokens::read(path)?;
        }

        let own_roots = options
            .ca_file
            .as_deref()
            .map(mainstay_tls::trust_store)
            .transpose()?;
        let certificate = options.pair.clone().map(ClientPair::open).transpose()?;
        let no_proxy = std::env::var("NO_PROXY")
            .or_else(|_| std::env::var("no_proxy"))
            .unwrap_or_default();

        Ok(Self {
            options,
            own_roots,
            certificate,
            no_proxy,
            ..Self::default()
        })
    }

    /// A client for a service beside this process: no proxy, no credentials, and a new connection for each request.
    #[must_use]
    pub fn direct() -> Self {
        Self {
            options: Options {
                ignores_proxy: true,
                ..Options::default()
            },
            ..Self::default()
        }
    }

    /// Builds the pools. `idle_connections` is divided evenly among the origins that may keep some.
    fn build_pools(
        &self,
        idle_connections: usize,
        certificate: Option<&Arc<ClientPair>>,
    ) -> Result<Pools, String> {
        // A system without any CA can still use plain HTTP.
        let roots = self.own_roots.clone().unwrap_or_else(|| {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            roots
        });

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let tls = match certificate {
            Some(pair) => tls.with_client_cert_resolver(pair.clone()),
            None => tls.with_no_client_auth(),
        };

        let idle_max = idle_connections / idle::ORIGINS;
        let builder = |idle_max| {
            let builder = reqwest::Client::builder()
                .pool_max_idle_per_host(idle_max)
                .pool_idle_timeout(IDLE_TIMEOUT);
            // Some servers compare header names with their case, as Go writes them.
            builder
                .http1_title_case_headers()
                .redirect(Policy::none())
                .user_agent(USER_AGENT)
                .tls_backend_preconfigured(tls.clone())
        };

        // "Remote" pools use the environment's proxy, and "local" ones connect directly. The "once" pools keep no idle
        // connections.
        let [remote, remote_once] =
            [idle_max, 0].map(|idle_max| builder(idle_max).build().map_err(causes));
        let [local, local_once] =
            [idle_max, 0].map(|idle_max| builder(idle_max).no_proxy().build().map_err(causes));
        Ok(Pools {
            remote: remote?,
            local: local?,
            remote_once: remote_once?,
            local_once: local_once?,
        })
    }

    /// Picks the pool for a request: with or without the proxy, and with or without keeping the connection open.
    fn choose_pool<'a>(
        &self,
        pools: &'a Pools,
        origin: &str,
        is_loopback: bool,
        has_certificate: bool,
    ) -> &'a reqwest::Client {
        let is_direct =
            self.options.ignores_proxy || is_loopback || no_proxy::covers(&self.no_proxy, origin);
        // Connections with the certificate are pooled apart, so they count as another origin.
        let may_stay_open = self.kept.admit(&format!("{origin} {has_certificate}"));

        match (is_direct, may_stay_open) {
            (true, true) => &pools.local,
            (true, false) => &pools.local_once,
            (false, true) => &pools.remote,
            (false, false) => &pools.remote_once,
        }
    }

    /// Sends a request with the credentials that its extensions ask for, and reads the whole response.
    async fn exchange(
        &self,
        mut request: Request<Bytes>,
        body_size_max: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let failed = |error| HttpError::Transport(causes(error));
        let origin = Origin::of(&request.uri().to_string());
        // `purpose` is `None` for a request whose URL a user has chosen. It must not carry the operator's client
        // certificate or token.
        let purpose = request.extensions().get::<WithCredentials>().copied();
        let certificate = purpose.and(self.certificate.as_ref());

        if let Some(path) = origin
            .clone()
            .zip(purpose)
            .and_then(|key| self.options.token_files.get(&key))
        {
            request.headers_mut().insert(
                AUTHORIZATION,
                tokens::read(path).map_err(HttpError::Transport)?,
            );
        }

        // The shares are the node's limits for outbound calls: on idle connections, and on the memory of responses.
        let shares = request.extensions_mut().remove::<CallShares>();
        let idle_connections = shares.as_ref().map_or(0, |shares| shares.idle_connections);
        let pools = self.pools[usize::from(certificate.is_some())]
            .get_or_init(|| self.build_pools(idle_connections, certificate))
            .as_ref()
            .map_err(|why| HttpError::Transport(why.clone()))?;

        let is_loopback = origin.as_ref().is_some_and(|origin| origin.is_loopback());
        let origin = origin.map(|origin| origin.to_string()).unwrap_or_default();
        let pool = self.choose_pool(pools, &origin, is_loopback, certificate.is_some());

        let response = pool
            .execute(request.try_into().map_err(failed)?)
            .await
            .map_err(failed)?;
        read_response(response, body_size_max, &origin, shares.as_ref()).await
    }
}

/// Reads a whole response and decompresses it. With `shares`, a large body is counted against the memory quota of
/// `origin` until it is dropped, and the read waits for room in that quota.
async fn read_response(
    mut response: reqwest::Response,
    body_size_max: usize,
    origin: &str,
    shares: Option<&CallShares>,
) -> Result<Response<Bytes>, HttpError> {
    let failed = |error| HttpError::Transport(causes(error));
    let expected = response.content_length().map_or(body_size_max, |declared| {
        declared.min(body_size_max as u64) as usize
    });
    let mut content = Vec::new();
    let mut reservation = None;

    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        if content.len() + chunk.len() > body_size_max {
            return Err(HttpError::TooLarge);
        }
        content.extend_from_slice(&chunk);

        // Small bodies are not counted. Once this one is large enough, reserve its whole expected size.
        if let Some(shares) = shares
            && reservation.is_none()
            && Quota::counts(content.len())
        {
            reservation = Some(shares.responses.reserve(origin, expected).await);
        }
    }

    // Go's client asks for gzip, so some servers have never sent anything else.
    let is_gzip = response
        .headers()
        .get(CONTENT_ENCODING)
        .is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip"));
    if is_gzip && !content.is_empty() {
        // The decompressed size is unknown, so the reservation is replaced by one for the limit.
        if let Some(shares) = shares {
            drop(reservation.take());
            reservation = Some(shares.responses.reserve(origin, body_size_max).await);
        }
        content = decompressed(&content, body_size_max)?;
        response.headers_mut().remove(CONTENT_ENCODING);
    }

    let mut whole = Response::new(match reservation {
        Some(reservation) => reservation.attach(content.into()),
        None => content.into(),
    });
    *whole.status_mut() = response.status();
    *whole.headers_mut() = std::mem::take(response.headers_mut());
    Ok(whole)
}

impl HttpClient for Client {
    fn send(&self, request: Request<Bytes>, body_size_max: usize) -> ResponseFuture<'_> {
        Box::pin(self.exchange(request, body_size_max))
    }
}

/// Decompresses gzip, but no more than one byte beyond `size_max`.
fn decompressed(gzip: &[u8], size_max: usize) -> Result<Vec<u8>, HttpError> {
    let mut plain = Vec::new();
    let read = flate2::read::MultiGzDecoder::new(gzip)
        .take((size_max as u64).saturating_add(1))
        .read_to_end(&mut plain);
    read.map_err(|error| HttpError::Transport(format!("the response is not valid gzip: {error}")))?;

    if plain.len() > size_max {
        Err(HttpError::TooLarge)
    } else {
        Ok(plain)
    }
}

/// An error with its chain of sources, and without its URL, which may hold a secret.
fn causes(error: reqwest::Error) -> String {
    let error = error.without_url();
    let mut text = error.to_string();

    for cause in std::iter::successors(std::error::Error::source(&error), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// A server that redirects, with the head of the request as its body.
    #[allow(clippy::disallowed_methods)]
    async fn echo() -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                let own = format!(
                    "HTTP/1.1 307 Elsewhere\r\nlocation: /\r\ncontent-length: {}\r\n\r\n",
                    head.len()
                );
                stream
                    .write_all(&[own.as_bytes(), &head].concat())
                    .await
                    .unwrap();
            }
        });
        url
    }

    #[tokio::test]
    async fn a_token_goes_only_to_its_origin_and_only_with_requests_that_may_carry_it() {
        let (url, other, file) = (
            echo().await,
            echo().await,
            tempfile::NamedTempFile::new().unwrap(),
        );
        std::fs::write(&file, "first\n").unwrap();
        let token_files = [(
            (Origin::of(&url).unwrap(), WithCredentials::Endpoint),
            file.path().to_owned(),
        )]
        .into();
        let client = Client::new(Options {
            token_files,
            ..Options::default()
        })
        .unwrap();
        let sent = async |request: http::request::Builder| {
            let response = client
                .send(request.body(Bytes::new()).unwrap(), 1_000)
                .await
                .unwrap();
            assert_eq!(response.status(), 307, "a redirect is not followed");
            String::from_utf8(response.into_body().into()).unwrap()
        };
        assert!(
            sent(Request::get(&url).extension(WithCredentials::Endpoint))
                .await
                .contains("Authorization: Bearer first\r\n")
        );
        assert!(!sent(Request::get(&url)).await.contains("first"));
        assert!(
            !sent(Request::get(&other).extension(WithCredentials::Endpoint))
                .await
                .contains("first")
        );
        std::fs::write(&file, "second").unwrap();
        assert!(
            sent(Request::get(&url).extension(WithCredentials::Endpoint))
                .await
                .contains("Bearer second")
        );
        let small = client
            .send(Request::get(&url).body(Bytes::new()).unwrap(), 10)
            .await;
        assert_eq!(small.unwrap_err(), HttpError::TooLarge);
    }
}
