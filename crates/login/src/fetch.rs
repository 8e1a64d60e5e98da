//! HTTP client for identity providers, which also reads `file:` URLs. Every response is bounded in time and size, since
//! a provider may hang or misbehave. Requests follow `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, LOCATION};
use http::request::Builder;
use http::{Request, Response, StatusCode, Uri};
use mainstay_http_client::{Client, Options};
use mainstay_runtime::http_client::{HttpClient, HttpError};

/// Timeout of a request, including DNS, handshakes and redirects.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The size limit of a response or file, in bytes.
const SIZE_MAX: usize = 1 << 20;
/// Maximum number of redirects.
const REDIRECTS_MAX: usize = 3;

/// An error message that names the URL or file.
pub type Problem = String;

/// A URL to fetch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A local file.
    File(PathBuf),
    /// An HTTP resource.
    Web(Web),
}

/// An `https:` or `http:` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Web {
    uri: Uri,
    host: String,
    has_tls: bool,
}

impl Address {
    /// Parses a URL.
    ///
    /// # Errors
    /// If it is neither `https:` nor `http:` nor `file:`.
    pub fn parse(text: &str) -> Result<Self, Problem> {
        let Some(path) = text.strip_prefix("file:") else {
            return Web::parse(text).map(Self::Web);
        };

        let path = path
            .strip_prefix("//localhost")
            .or_else(|| path.strip_prefix("//"))
            .unwrap_or(path);
        if !path.starts_with('/') {
            return Err(format!(
                "{text} needs an absolute path, as in file:///etc/mainstay/keys.json"
            ));
        }

        let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        Ok(Self::File(PathBuf::from(path.into_owned())))
    }
}

impl Web {
    /// Parses a URL.
    ///
    /// # Errors
    /// If it is neither `https:` nor `http:`.
    pub fn parse(text: &str) -> Result<Self, Problem> {
        let uri: Uri = text
            .parse()
            .map_err(|error| format!("{text:?} is not a valid URL: {error}"))?;
        let has_tls = match uri.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => {
                return Err(format!(
                    "{text:?} must begin with https://, http:// or file:///"
                ));
            }
        };

        let Some(authority) = uri.authority() else {
            return Err(format!("{text:?} has no host"));
        };
        if authority.as_str().contains('@') {
            // Do not quote the URL: it may hold a password.
            return Err(format!(
                "the URL for {} contains a user name; remove it",
                authority.host()
            ));
        }

        let host = authority.host().to_owned();
        Ok(Self { uri, host, has_tls })
    }

    /// Whether a man in the middle could read or change the traffic: plain HTTP to a host other than loopback.
    #[must_use]
    pub fn is_insecure(&self) -> bool {
        !self.has_tls && !self.is_loopback()
    }

    fn is_loopback(&self) -> bool {
        let host = self.host.trim_matches(['[', ']']);
        host == "localhost"
            || host
                .parse()
                .is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
    }

    /// Resolves the `Location` of a redirect, which is a URL or an absolute path. A downgrade from HTTPS is an error.
    fn redirected(&self, location: &str) -> Result<Self, Problem> {
        let is_path = location.starts_with('/') && !location.starts_with("//");
        let next = if is_path {
            let scheme = if self.has_tls { "https" } else { "http" };
            Self::parse(&format!("{scheme}://{}{location}", self.host_and_port()))?
        } else {
            Self::parse(location)?
        };

        if self.has_tls && !next.has_tls {
            return Err(format!(
                "{} redirects to an unencrypted URL, {}",
                self.uri, next.uri
            ));
        }
        Ok(next)
    }

    fn host_and_port(&self) -> &str {
        self.uri
            .authority()
            .map_or("", |authority| authority.as_str())
    }
}

impl std::fmt::Display for Web {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.uri.fmt(f)
    }
}

/// Fetches URLs. Clones share the TLS configuration.
#[derive(Clone)]
pub struct Fetcher {
    client: Arc<dyn HttpClient>,
    /// A fallback client that bypasses the proxy; `None` if the environment names no proxy.
    direct: Option<Arc<dyn HttpClient>>,
}

impl Fetcher {
    /// A client that trusts the CAs in `ca_file`, or else the system's trust store.
    ///
    /// # Errors
    /// If the file cannot be used.
    pub fn new(ca_file: Option<&Path>) -> Result<Self, Problem> {
        let options = Options {
            ca_file: ca_file.map(Path::to_owned),
            ..Options::default()
        };

        let proxy_variables = [
            "HTTPS_PROXY",
            "https_proxy",
            "HTTP_PROXY",
            "http_proxy",
            "ALL_PROXY",
            "all_proxy",
        ];
        let has_proxy = proxy_variables
            .iter()
            .any(|name| std::env::var_os(name).is_some());
        // With a proxy, a second client that bypasses it is kept as a fallback for requests that fail in transport.
        let direct = if has_proxy {
            Some(Client::new(Options {
                ignores_proxy: true,
                ..options.clone()
            })?)
        } else {
            None
        };

        Ok(Self {
            client: Arc::new(Client::new(options)?),
            direct: direct.map(|client| Arc::new(client) as _),
        })
    }

    /// Reads a file or sends a GET request, following redirects.
    ///
    /// # Errors
    /// On any status but 200, an oversized response or a timeout.
    pub async fn get(&self, address: &Address) -> Result<Bytes, Problem> {
        let web = match address {
            Address::File(path) => return read_file(path),
            Address::Web(web) => web,
        };

        let follow_redirects = async {
            let mut current = web.clone();
            for _ in 0..=REDIRECTS_MAX {
                let response = self
                    .exchange(&current, Request::get("/"), Bytes::new())
                    .await?;
                match (
                    response.status(),
                    response.headers().get(LOCATION).map(|text| text.to_str()),
                ) {
                    (StatusCode::OK, _) => return Ok(response.into_body()),
                    (status, Some(Ok(location))) if status.is_redirection() => {
                        current = current.redirected(location)?
                    }
                    (status, _) => return Err(format!("{current} returned {status}")),
                }
            }
            Err(format!("{web} redirects too many times"))
        };
        with_timeout(web, follow_redirects).await
    }

    /// Sends a request to `web` and returns the response, whatever its status.
    ///
    /// # Errors
    /// On a connection error, an oversized response or a timeout.
    pub async fn send(
        &self,
        web: &Web,
        request: Builder,
        body: String,
    ) -> Result<Response<Bytes>, Problem> {
        with_timeout(web, self.exchange(web, request, body.into())).await
    }

    /// Sends one request to `web`, which replaces the request's URI. It has no timeout and follows no redirects.
    async fn exchange(
        &self,
        web: &Web,
        request: Builder,
        body: Bytes,
    ) -> Result<Response<Bytes>, Problem> {
        let request = request
            .uri(web.uri.clone())
            .header(ACCEPT, "application/json")
            .body(body);
        let request =
            request.map_err(|error| format!("the request for {web} is invalid: {error}"))?;

        let mut response = self.client.send(request.clone(), SIZE_MAX).await;

        // The proxy may be unable to reach the provider. Release 0.1.1 ignored proxies, so a direct attempt keeps such
        // a setup working after an upgrade.
        if let Err(HttpError::Transport(why)) = &response
            && let Some(direct) = &self.direct
            && !web.is_loopback()
            && let Ok(direct_response) = direct.send(request, SIZE_MAX).await
        {
            tracing::warn!(
                component = "auth",
                "{web} is reached only without the proxy ({why}); add its host to NO_PROXY"
            );
            response = Ok(direct_response);
        }

        response.map_err(|error| match error {
            HttpError::TooLarge => format!("{web} sent an invalid response: it is larger than {} MiB", SIZE_MAX >> 20),
            HttpError::Transport(why) if why.contains("UnknownIssuer") => {
                format!("{web} is unreachable: {why}; pass the CA that signed its certificate with --jwt-ca")
            }
            HttpError::Transport(why) => format!("{web} is unreachable: {why}"),
        })
    }
}

async fn with_timeout<T>(
    web: &Web,
    response: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    let timed_out = |_| {
        Err(format!(
            "{web} did not respond within {} s",
            TIMEOUT.as_secs()
        ))
    };
    tokio::time::timeout(TIMEOUT, response)
        .await
        .unwrap_or_else(timed_out)
}

/// Reads a regular file of at most [`SIZE_MAX`] bytes.
fn read_file(path: &Path) -> Result<Bytes, Problem> {
    let unreadable = |error| format!("{} cannot be read: {error}", path.display());
    // Reading a FIFO or a device could block forever.
    if !std::fs::metadata(path).map_err(unreadable)?.is_file() {
        return Err(format!("{} is not a regular file", path.display()));
    }

    let mut content = Vec::new();
    let file = std::fs::File::open(path).map_err(unreadable)?;
    file.take(SIZE_MAX as u64 + 1)
        .read_to_end(&mut content)
        .map_err(unreadable)?;
    match content.len() {
        ..=SIZE_MAX => Ok(content.into()),
        _ => Err(format!(
            "{} is larger than {} MiB",
            path.display(),
            SIZE_MAX >> 20
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read() {
        let file = |text| {
            Address::parse(text)
                .map(|address| matches!(address, Address::File(path) if path == Path::new("/a b")))
        };
        for text in ["file:///a%20b", "file:/a%20b", "file://localhost/a%20b"] {
            assert_eq!(file(text), Ok(true), "{text}");
        }
        for wrong in ["file:a", "ftp://a/", "a", "https://", "", "https://a b/"] {
            assert!(Address::parse(wrong).is_err(), "{wrong}");
        }
        let secret = Address::parse("https://me:hush@login.example/").expect_err("has a user");
        assert!(!secret.contains("hush"), "{secret}");
        let open = |text| Web::parse(text).unwrap().is_insecure();
        assert!(open("http://login.example/") && !open("https://login.example/"));
        assert!(
            !open("http://127.0.0.1:1/") && !open("http://[::1]/") && !open("http://localhost/")
        );
    }

    #[test]
    fn a_redirect_cannot_downgrade_to_http() {
        let from = Web::parse("https://a.example:444/x").unwrap();
        assert_eq!(
            from.redirected("/y?z").unwrap().to_string(),
            "https://a.example:444/y?z"
        );
        assert_eq!(
            from.redirected("https://b.example/").unwrap().host,
            "b.example"
        );
        assert!(from.redirected("http://a.example/").is_err() && from.redirected("y").is_err());
    }
}
