//! Connections to a server, and a sentence for each refusal.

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

/// For the connection and, with TLS, the handshake.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// For a call of an operator.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);
/// The server's message for a denied call. The reason may follow.
const UNAUTHORIZED: &str = "Request unauthorized.";

/// A connection, whatever carries it.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

impl Target {
    /// Connects, and sees that the other side answers. Each call may take as long as `within` says.
    pub async fn connect(&self, within: Option<Duration>) -> Result<Connection, ClientError> {
        let connection =
            InterceptedService::new(self.channel(within).await?.into(), self.headers.clone());
        self.greet(connection.clone(), within.unwrap_or(ANSWER_WITHIN))
            .await?;
        Ok(connection)
    }

    /// A connection that speaks HTTP/2, and adds no credentials.
    pub(super) async fn channel(&self, within: Option<Duration>) -> Result<Channel, Diagnosis> {
        let (authority, scheme) = match &self.way {
            Way::Network(address, secure) => (
                address.to_string(),
                if secure.is_some() { "https" } else { "http" },
            ),
            Way::Socket(_) => ("localhost".to_owned(), "http"),
        };
        let called = if self.authority.is_empty() {
            &authority
        } else {
            &self.authority
        };
        let invalid_name = || Diagnosis::InvalidServerName {
            name: called.clone(),
        };
        // The connector encrypts by itself, so the library sees no TLS.
        let endpoint =
            Endpoint::from_shared(format!("http://{authority}")).map_err(|_| invalid_name())?;
        let origin: Uri = format!("{scheme}://{called}")
            .parse()
            .map_err(|_| invalid_name())?;
        let endpoint = endpoint.origin(origin);
        let endpoint = if let Some(within) = within {
            endpoint.timeout(within)
        } else {
            endpoint
        };
        let Ok(channel) = endpoint.connect_with_connector(Dialer(self.clone())).await else {
            return Err(self.diagnose().await);
        };
        Ok(channel)
    }

    /// Makes a call that everybody may make. A connection alone says little: the wrong protocol shows only now.
    async fn greet(&self, connection: Connection, within: Duration) -> Result<(), ClientError> {
        let mut request = Request::new(GetSystemInfoRequest::default());
        request.set_timeout(within);
        match WorkflowServiceClient::new(connection)
            .get_system_info(request)
            .await
        {
            Err(status) if is_late(&status) => {
                Err(ClientError::GreetingTimedOut(self.classify(&status)))
            }
            // Only what happened on the way has a source. Whatever the server itself says, it answers.
            Err(status) if status.source().is_some() => Err(self.diagnose().await.into()),
            // A proxy may keep this one call from a server that it lets others reach.
            Err(status) if pages::http_status(&status).is_some() => self
                .wrong_port()
                .await
                .map_or(Ok(()), |diagnosis| Err(diagnosis.into())),
            _ => Ok(()),
        }
    }

    /// Connects to the service for operators.
    pub async fn admin(&self) -> Result<Admin, ClientError> {
        Ok(AdminServiceClient::new(
            self.connect(Some(ANSWER_WITHIN)).await?,
        ))
    }

    /// The error to report for a call that failed with `status`.
    #[allow(dead_code, reason = "TEMPORARY: until the commands use it")]
    pub fn call_error(&self, status: &Status) -> ClientError {
        self.classify(status).into()
    }

    /// The message of [`Self::call_error`], for a caller that only prints it.
    pub fn explain(&self, status: &Status) -> String {
        self.classify(status).to_string()
    }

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
                    Some("") => self.unknown_caller(),
                    Some(detail) => CallError::Denied {
                        reason: detail.to_owned(),
                    },
                    None => CallError::Denied { reason },
                }
            }
            _ if is_late(status) => CallError::TimedOut { server },
            Code::Unimplemented => CallError::Unimplemented { server },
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
        Way::Network(_, Some(secure)) if !secure.said.client_cert_path.is_empty()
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

    /// A connection with all that the flags ask for.
    pub(super) async fn dial(&self) -> io::Result<Box<dyn Io>> {
        match &self.way {
            Way::Socket(directory) => Ok(Box::new(socket::connect(directory).await?)),
            Way::Network(address, None) => Ok(Box::new(address.open().await?)),
            Way::Network(address, Some(secure)) => {
                let stream = address.open().await?;
                let shaken =
                    timeout(CONNECT_WITHIN, secure.client.connect(&address.host, stream)).await;
                Ok(Box::new(
                    shaken.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??,
                ))
            }
        }
    }
}

/// Whether a call took longer than it may. The library calls that cancelled, as it calls broken connections.
fn is_late(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
    status.code() == Code::DeadlineExceeded || causes.any(|cause| cause.is::<TimeoutExpired>())
}

impl Address {
    pub(super) async fn open(&self) -> io::Result<TcpStream> {
        let opened = timeout(
            CONNECT_WITHIN,
            TcpStream::connect((self.host.as_str(), self.port)),
        )
        .await;
        let stream = opened.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

/// Connects for the gRPC library, also when it does so again by itself.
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

/// For the load generator.
impl Reach for Target {
    fn connect(&self) -> ConnectFuture<'_, Connection> {
        // Polls wait for long.
        Box::pin(async {
            Self::connect(self, None)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn open<'a>(&'a self, address: &'a str) -> ConnectFuture<'a, Stream<TcpStream>> {
        Box::pin(async move {
            let broken = |error: io::Error| format!("{address}: {error}");
            let place = Address::parse(address).map_err(|error| error.to_string())?;
            let stream = place.open().await.map_err(broken)?;
            match &self.way {
                Way::Network(_, Some(secure)) => {
                    let client = secure
                        .said
                        .client(Verify::All, HTTP_1)
                        .map_err(|error| error.to_string())?;
                    client.connect(&place.host, stream).await.map_err(broken)
                }
                _ => Ok(stream.into()),
            }
        })
    }

    fn authorization(&self) -> Option<String> {
        self.authorization.clone()
    }
}
