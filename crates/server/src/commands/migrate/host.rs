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

use super::error::{MigrateError, StepError};
use super::flags::MigrateFlags;
use crate::client::{ClientError, Target};
use crate::output;

const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The [`Host`] of a real migration: gRPC connections to both clusters, the system's clocks, and the terminal.
pub(crate) struct Connections {
    pub(super) source: Target,
    pub(super) target: Target,
    /// Only `--accept-leftovers` goes on without it. Then this says why it is missing.
    source_channel: Result<Connection, String>,
    /// Only an abort of the way back goes on without it. Then this says why it is missing.
    target_channel: Result<Connection, String>,
    is_way_back: bool,
    began: Instant,
    progress: Mutex<output::Progress>,
}

impl Connections {
    /// Connects to both clusters, after the flags for both were checked.
    pub(super) async fn open(flags: &MigrateFlags) -> Result<Self, MigrateError> {
        // The usual connection variables and the default profile are meant for the target, so the source ignores them.
        let source = Target::second(&flags.of_source()).map_err(MigrateError::SourceConnection)?;
        let target = Target::new(&flags.client.connect, None).map_err(MigrateError::TargetFlags)?;

        // A migration must be able to end even if the source is gone.
        let source_channel = match source.connect(None).await {
            Ok(channel) => Ok(channel),
            Err(error) if flags.accept_leftovers => {
                Err(MigrateError::SourceConnection(error).to_string())
            }
            Err(error) => return Err(MigrateError::SourceConnection(error)),
        };
        let target_channel = target
            .connect(None)
            .await
            .map_err(MigrateError::TargetConnection)?;

        Ok(Self {
            source,
            target,
            source_channel,
            target_channel: Ok(target_channel),
            is_way_back: false,
            began: Instant::now(),
            progress: Mutex::new(output::Progress::new()),
        })
    }

    /// The same for the way back, where the usual connection flags are the source's.
    pub(super) async fn open_back(flags: &MigrateFlags) -> Result<Self, MigrateError> {
        let source =
            Target::new(&flags.client.connect, None).map_err(MigrateError::HomeConnection)?;
        let target =
            Target::second(&flags.of_destination()).map_err(MigrateError::DestinationConnection)?;

        let source_channel = source
            .connect(None)
            .await
            .map_err(MigrateError::HomeConnection)?;
        // A held source must be released even if the target is gone.
        let target_channel = match target.connect(None).await {
            Ok(channel) => Ok(channel),
            Err(error) if flags.abort => Err(error.to_string()),
            Err(error) => return Err(MigrateError::DestinationConnection(error)),
        };

        Ok(Self {
            source,
            target,
            source_channel: Ok(source_channel),
            target_channel,
            is_way_back: true,
            began: Instant::now(),
            progress: Mutex::new(output::Progress::new()),
        })
    }

    /// Connects to one cluster, for a restore, whose source is a directory.
    pub(crate) async fn to_target_only(target: &Target) -> Result<Self, ClientError> {
        let channel = target.connect(None).await?;
        Ok(Self {
            source: target.clone(),
            target: target.clone(),
            source_channel: Ok(channel.clone()),
            target_channel: Ok(channel),
            is_way_back: false,
            began: Instant::now(),
            progress: Mutex::new(output::Progress::new()),
        })
    }

    /// Explains a migration's error with what is known of the connection on which a call has failed.
    pub(super) fn step_error(&self, error: Error) -> StepError {
        let (side, method, status) = match error {
            Error::Call {
                side,
                method,
                status,
            } => (side, method, status),
            Error::Refused(reason) => return StepError::Refused { reason },
            Error::Overtaken => return StepError::Overtaken,
        };

        match side {
            Side::Source if self.is_way_back => StepError::HomeCall {
                method,
                source: Box::new(self.source.call_error(&status)),
            },
            Side::Target if self.is_way_back => StepError::DestinationCall {
                method,
                source: Box::new(self.target.call_error(&status)),
            },
            Side::Source if status.code() == Code::Unimplemented => StepError::SourceTooOld {
                method,
                reason: status.message().to_owned(),
            },
            Side::Source => StepError::SourceCall {
                method,
                source: Box::new(self.source.call_error(&status)),
            },
            Side::Target => StepError::TargetCall {
                method,
                source: Box::new(self.target.call_error(&status)),
            },
        }
    }
}

impl Host for Connections {
    /// Makes a unary gRPC call with an encoded request to the source or the target. A failure of the transport becomes
    /// `UNAVAILABLE`.
    fn send(
        &self,
        side: Side,
        path: String,
        request: Request<Frame>,
    ) -> BoxFuture<'_, Result<Bytes, Status>> {
        let connected = match side {
            Side::Source => &self.source_channel,
            Side::Target => &self.target_channel,
        };
        let channel = match connected {
            Ok(channel) => channel,
            // This code is not retried.
            Err(reason) => return Box::pin(std::future::ready(Err(Status::unknown(reason)))),
        };
        let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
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
                // A status with a source was made by the transport, not by the server.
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

    fn show_blocker(&self, blocker: &mainstay_migration::Finding) {
        output::tell(super::finding_line("blocker", blocker));
    }

    fn address(&self, side: Side) -> Option<String> {
        let server = match side {
            Side::Source => &self.source,
            Side::Target => &self.target,
        };
        server.address().map(|(address, _has_tls)| address)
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
        let left = super::format_duration(time_left.as_secs_f64());
        lock(&self.progress)
            .tell(|| format!("{namespace}: {done} of {total} {subject}, about {left} left"));
    }
}
