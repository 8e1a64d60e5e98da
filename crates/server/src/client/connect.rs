//! Connects to a server, and turns failed calls into errors that say what to do.

use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_api::temporal::workflowservice::v1::GetSystemInfoRequest;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use mainstay_load_generator::{ConnectFuture, Connection, Reach};
use mainstay_tls::{HTTP_1, Stream, Verify};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::codegen::InterceptedService;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, TimeoutExpired};

use super::Admin;
use super::error::{CallError, ClientError, Diagnosis};
use super::target::{Address, Target, Way};
use super::{pages, socket};

/// The timeout of a TCP connection, and again of its TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a call to the admin service.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
/// The server's message for a denied call. The reason may follow.
const UNAUTHORIZED: &str = "Request unauthorized.";

/// A byte stream to a server: TCP, TLS or a Unix socket.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

impl Target {
    /// Connects, and checks that the server speaks gRPC. `call_timeout` limits each call on the connection.
    pub async fn connect(&self, call_timeout: Option<Duration>) -> Result<Connection, ClientError> {
        let connection = InterceptedService::new(
            self.channel(call_timeout).await?.into(),
            self.headers.clone(),
        );
        self.greet(connection.clone(), call_timeout.unwrap_or(CALL_TIMEOUT))
            .await?;

        Ok(connection)
    }

    /// Opens an HTTP/2 channel, which sends no credentials in its headers.
    pub(super) async fn channel(
        &self,
        call_timeout: Option<Duration>,
    ) -> Result<Channel, Diagnosis> {
        let (authority, scheme) = match &self.way {
            Way::Network(address, secure) => (
                address.to_string(),
                if secure.is_some() { "https" } else { "http" },
            ),
            Way::Socket(_) => ("localhost".to_owned(), "http"),
        };
        let server_name = if self.authority.is_empty() {
            &authority
        } else {
            &self.authority
        };

        let invalid_name = || Diagnosis::InvalidServerName {
            name: server_name.clone(),
        };

        // `Dialer` does the TLS, so tonic must see a plain endpoint. Only the origin has the true scheme.
        let endpoint =
            Endpoint::from_shared(format!("http://{authority}")).map_err(|_| invalid_name())?;
        let origin: Uri = format!("{scheme}://{server_name}")
            .parse()
            .map_err(|_| invalid_name())?;
        let mut endpoint = endpoint.origin(origin);
        if let Some(call_timeout) = call_timeout {
            endpoint = endpoint.timeout(call_timeout);
        }

        let Ok(channel) = endpoint.connect_with_connector(Dialer(self.clone())).await else {
            return Err(self.diagnose().await);
        };
        Ok(channel)
    }

    /// Checks a new connection with a call that needs no role, since a wrong protocol shows only in a call. A refusal
    /// by the server counts as success.
    async fn greet(
        &self,
        connection: Connection,
        call_timeout: Duration,
    ) -> Result<(), ClientError> {
        let mut request = Request::new(GetSystemInfoRequest::default());
        request.set_timeout(call_timeout);

        match WorkflowServiceClient::new(connection)
            .get_system_info(request)
            .await
        {
            Err(status) if is_timeout(&status) => {
                Err(ClientError::GreetingTimedOut(self.classify(&status)))
            }
            // Only errors of the transport have a source. Any status from the server itself shows that it is reachable.
            Err(status) if status.source().is_some() => Err(self.diagnose().await.into()),
            // A proxy may block this one call and pass the others, so only a recognized port is an error.
            Err(status) if pages::http_status(&status).is_some() => match self.wrong_port().await {
                Some(diagnosis) => Err(diagnosis.into()),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// Connects to the admin service.
    pub async fn admin(&self) -> Result<Admin, ClientError> {
        let connection = self.connect(Some(CALL_TIMEOUT)).await?;
        Ok(AdminServiceClient::new(connection))
    }

    /// The error to report for a call that failed with `status`.
    pub fn call_error(&self, status: &Status) -> ClientError {
        self.classify(status).into()
    }

    /// The message of [`Self::call_error`], for a caller that only prints it.
    pub fn explain(&self, status: &Status) -> String {
        self.classify(status).to_string()
    }

    /// Sorts the status of a failed call into an error that says what went wrong and what to do.
    fn classify(&self, status: &Status) -> CallError {
        let server = self.to_string();
        if let Some(http_status) = pages::http_status(status) {
            return CallError::NotGrpc {
                server,
                status: http_status.to_owned(),
            };
        }

        let reason = status.message().to_owned();
        match status.code() {
            Code::PermissionDenied | Code::Unauthenticated => {
                match reason.strip_prefix(UNAUTHORIZED).map(str::trim) {
                    // The server gave no reason, so the denial is explained by the credentials that were sent.
                    Some("") => self.unknown_caller(),
                    Some(detail) => CallError::Denied {
                        reason: detail.to_owned(),
                    },
                    None => CallError::Denied { reason },
                }
            }
            _ if is_timeout(status) => CallError::TimedOut { server },
            Code::Unimplemented => CallError::Unimplemented { server },
            // Only errors of the transport have a source.
            _ if status.source().is_some() => CallError::ConnectionBroke { server, reason },
            code if reason.is_empty() => CallError::RefusedWithoutReason { server, code },
            _ => CallError::Refused { reason },
        }
    }

    /// Explains a denial for which the server gave no reason, by the credentials that were sent.
    fn unknown_caller(&self) -> CallError {
        let server = self.to_string();
        let has_certificate = matches!(
        &self.way,
        Way::Network(_, Some(secure)) if !secure.settings.client_cert_path.is_empty()
        );

        match &self.authorization {
            Some(value) if value.starts_with("Bearer mainstay_") => {
                CallError::KeyRejected { server }
            }
            Some(_) => CallError::TokenRejected { server },
            None if has_certificate => CallError::CertificateWithoutRole { server },
            None => CallError::CredentialsRequired { server },
        }
    }

    /// Opens a byte stream to the server, with TLS if the target uses it.
    pub(super) async fn dial(&self) -> io::Result<Box<dyn Io>> {
        match &self.way {
            Way::Socket(directory) => Ok(Box::new(socket::connect(directory).await?)),
            Way::Network(address, None) => Ok(Box::new(address.open().await?)),
            Way::Network(address, Some(secure)) => {
                let stream = address.open().await?;
                let handshake = timeout(
                    CONNECT_TIMEOUT,
                    secure.client.connect(&address.host, stream),
                )
                .await;
                let stream = handshake.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
                Ok(Box::new(stream))
            }
        }
    }
}

/// Whether a call timed out. tonic reports its own timeout as `Cancelled`, like a broken connection, so the causes
/// decide.
fn is_timeout(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
    status.code() == Code::DeadlineExceeded || causes.any(|cause| cause.is::<TimeoutExpired>())
}

impl Address {
    /// Opens a TCP connection.
    pub(super) async fn open(&self) -> io::Result<TcpStream> {
        let opened = timeout(
            CONNECT_TIMEOUT,
            TcpStream::connect((self.host.as_str(), self.port)),
        )
        .await;
        let stream = opened.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;

        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// tonic's connector. It also makes the connections with which tonic replaces a broken one.
struct Dialer(Target);

impl tower_service::Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn Io>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let target = self.0.clone();
        Box::pin(async move { Ok(TokioIo::new(target.dial().await?)) })
    }
}

/// Lets the load generator connect as every other command does.
impl Reach for Target {
    fn connect(&self) -> ConnectFuture<'_, Connection> {
        // Long polls must not time out.
        Box::pin(async {
            Self::connect(self, None)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn open<'a>(&'a self, address: &'a str) -> ConnectFuture<'a, Stream<TcpStream>> {
        Box::pin(async move {
            let failed = |error: io::Error| format!("{address}: {error}");
            let endpoint = Address::parse(address).map_err(|error| error.to_string())?;
            let stream = endpoint.open().await.map_err(failed)?;

            match &self.way {
                Way::Network(_, Some(secure)) => {
                    let client = secure
                        .settings
                        .client(Verify::All, HTTP_1)
                        .map_err(|error| error.to_string())?;
                    client.connect(&endpoint.host, stream).await.map_err(failed)
                }
                _ => Ok(stream.into()),
            }
        })
    }

    fn authorization(&self) -> Option<String> {
        self.authorization.clone()
    }
}
