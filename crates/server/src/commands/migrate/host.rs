//! The two connections of a migration, its clocks, and its progress lines.

use std::error::Error as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use mainstay_api::grpc::{BytesCodec, Frame};
use mainstay_base::Timestamp;
use mainstay_base::sync::lock;
use mainstay_load_generator::Connection;
use mainstay_migration::{Error, Host, Progress, Side};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use prost::bytes::Bytes;
use tonic::client::Grpc;
use tonic::{Code, Request, Status};

use super::flags::{KEY_VARIABLE, MigrateFlags};
use crate::Failure;
use crate::client::Target;
use crate::output::{self, printable};

const RESPONSE_BYTES_MAX: usize = 64 << 20;

pub(super) struct Connections {
    pub(super) source: Target,
    pub(super) target: Target,
    /// To the source and to the target.
    channels: [Connection; 2],
    began: Instant,
    progress: Mutex<output::Progress>,
}

/// Advice about a connection names the target's flags.
fn of_source(problem: impl Into<Failure>) -> Failure {
    let renamed = [
        ("--tls", "--from-tls"),
        ("--api-key", "--from-api-key"),
        ("--address", "--from"),
        ("TEMPORAL_API_KEY", KEY_VARIABLE),
    ];
    let text = renamed.iter().fold(problem.into(), |text, (own, source)| {
        text.replace(own, source)
    });
    format!(
        "the source: {}",
        text.split("; on the server's own machine")
            .next()
            .unwrap_or_default()
    )
}

impl Connections {
    pub(super) async fn open(flags: &MigrateFlags) -> Result<Self, Failure> {
        let (source, target) = (
            Target::second(&flags.of_source()).map_err(of_source)?,
            Target::new(&flags.client.connect, None)?,
        );
        let to_source = source.connect(None).await.map_err(of_source)?;
        let to_target = target
            .connect(None)
            .await
            .map_err(|problem| format!("the target: {}", Failure::from(problem)))?;
        Ok(Self {
            source,
            target,
            channels: [to_source, to_target],
            began: Instant::now(),
            progress: Mutex::new(output::Progress::new()),
        })
    }

    pub(super) fn explain(&self, error: &Error) -> Failure {
        let text = match error {
            Error::Call {
                side: Side::Source,
                method,
                status,
            } if status.code() == Code::Unimplemented => {
                format!(
                    "the source: {method}: {}; Temporal 1.29 and later are supported",
                    status.message()
                )
            }
            Error::Call {
                side: Side::Source,
                method,
                status,
            } => of_source(format!("{method}: {}", self.source.explain(status))),
            Error::Call {
                side: Side::Target,
                method,
                status,
            } => {
                format!("the target: {method}: {}", self.target.explain(status))
            }
            Error::Refused(text) => text.clone(),
        };
        printable(&text).into_owned()
    }
}

impl Host for Connections {
    fn send(
        &self,
        side: Side,
        path: String,
        request: Request<Frame>,
    ) -> BoxFuture<'_, Result<Bytes, Status>> {
        let mut grpc = Grpc::new(self.channels[usize::from(side == Side::Target)].clone())
            .max_decoding_message_size(RESPONSE_BYTES_MAX);
        let broken = |text: &str| Status::unavailable(format!("the connection broke: {text}"));
        Box::pin(async move {
            grpc.ready()
                .await
                .map_err(|error| broken(&error.to_string()))?;
            let path = path
                .parse()
                .map_err(|_| Status::internal(format!("{path} is not a path")))?;
            match grpc.unary(request, path, BytesCodec).await {
                Ok(response) => Ok(response.into_inner()),
                Err(status) if status.source().is_some() => Err(broken(status.message())),
                Err(status) => Err(status),
            }
        })
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn uptime(&self) -> Duration {
        self.began.elapsed()
    }

    fn now(&self) -> Timestamp {
        TokioRuntime::wall_clock()
    }

    fn random(&self) -> u128 {
        TokioRuntime::random()
    }

    fn show(
        &self,
        Progress {
            namespace,
            subject,
            done,
            total,
            time_left,
        }: Progress<'_>,
    ) {
        let left = super::shown(time_left.as_secs_f64());
        lock(&self.progress)
            .tell(|| format!("{namespace}: {done} of {total} {subject}, about {left} left"));
    }
}
