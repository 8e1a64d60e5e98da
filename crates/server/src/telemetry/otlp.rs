//! Exports spans to an OpenTelemetry collector: OTLP over HTTP with protobuf, one request for each batch.
//!
//! It is off unless `--otlp-endpoint` or the standard variables name an endpoint, and no spans are created while it is
//! off. The collector is expected beside the server, so there is no TLS. The few messages of the wire format are
//! defined in `spans`, because the OpenTelemetry libraries are a dozen crates that must be upgraded together.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::Write;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};

use mainstay_http_client::Client;
use mainstay_runtime::http_client::HttpClient;
use mainstay_runtime_tokio::spawn_supervised_thread;
use prost::Message;
use tracing::Subscriber;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::TelemetryError;
use super::spans::{
    self, AnyValue, Export, KeyValue, Parent, Resource, ResourceSpans, Sampler, Scope, ScopeSpans,
    Span,
};

/// How many spans may wait for the next request; more are dropped.
const QUEUED_SPANS_MAX: usize = 8_192;
/// The most spans in one request.
const BATCH_SPANS_MAX: usize = 512;
/// The most bytes of a collector's response that are read.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Where spans are sent, and which of them.
#[derive(Clone, Debug)]
pub struct OtlpSettings {
    /// The collector's `HOST:PORT`.
    host: String,
    path: String,
    headers: Vec<(String, String)>,
    /// The attributes that describe this process, such as `service.name`.
    resource: BTreeMap<String, String>,
    sampler: Sampler,
    /// How long a batch waits for more spans.
    delay: Duration,
    /// The timeout of a request.
    timeout: Duration,
}

impl OtlpSettings {
    /// Reads the flag and the standard variables. Returns `None` if neither names a valid collector, or if
    /// `OTEL_SDK_DISABLED` is true.
    ///
    /// Operators often give the same variables to all containers, so an invalid one is only added to `warnings`. An
    /// invalid flag is an error. Empty variables count as absent, as OpenTelemetry specifies.
    pub fn of(
        flag: Option<&str>,
        env: impl Fn(&str) -> Option<String>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, TelemetryError> {
        let env = |name: &str| env(name).filter(|value| !value.trim().is_empty());
        if env("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Ok(None);
        }

        // Only the variable for traces names the whole URL. The flag and the general variable name a base.
        let with_path = |base: &str| format!("{}/v1/traces", base.trim_end_matches('/'));
        let url = flag
            .map(with_path)
            .or_else(|| env("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"))
            .or_else(|| env("OTEL_EXPORTER_OTLP_ENDPOINT").as_deref().map(with_path));
        let Some(url) = url else {
            return Ok(None);
        };
        let Some((host, path)) = split_url(&url) else {
            let error = TelemetryError::InvalidEndpoint { url };
            if flag.is_some() {
                return Err(error);
            }
            warnings.push(format!("{error}; no traces are exported"));
            return Ok(None);
        };

        let resource = resource_attributes(env);
        let sampler = Sampler::of(
            env("OTEL_TRACES_SAMPLER").as_deref(),
            env("OTEL_TRACES_SAMPLER_ARG").as_deref(),
        );
        let sampler = sampler.unwrap_or_else(|error| {
            warnings.push(format!(
                "{error}; all traces are kept whose callers keep them"
            ));
            Sampler::default()
        });

        let millis = |name: &str, default| {
            let millis = env(name).and_then(|value| value.parse().ok());
            Duration::from_millis(millis.unwrap_or(default))
        };
        Ok(Some(Self {
            host: if host.contains(':') {
                host.into()
            } else {
                format!("{host}:80")
            },
            path: format!("/{path}"),
            headers: parse_pairs(&env("OTEL_EXPORTER_OTLP_HEADERS").unwrap_or_default()),
            resource,
            sampler,
            delay: millis("OTEL_BSP_SCHEDULE_DELAY", 5_000),
            timeout: millis("OTEL_EXPORTER_OTLP_TIMEOUT", 10_000),
        }))
    }
}

/// The attributes that describe this process: those of the environment, the service's name and its version.
fn resource_attributes(env: impl Fn(&str) -> Option<String>) -> BTreeMap<String, String> {
    let pairs = parse_pairs(&env("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default());
    let mut attributes: BTreeMap<_, _> = pairs.into_iter().collect();

    let name = env("OTEL_SERVICE_NAME").or_else(|| attributes.remove("service.name"));
    attributes.insert(
        "service.name".into(),
        name.unwrap_or_else(|| "mainstay".into()),
    );
    attributes.insert("service.version".into(), env!("CARGO_PKG_VERSION").into());
    attributes
}

/// Parses `KEY=VALUE,KEY=VALUE`. Parts without `=` are ignored.
fn parse_pairs(text: &str) -> Vec<(String, String)> {
    text.split(',')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

/// Splits an `http://` URL into its host, and its path without the leading slash.
fn split_url(url: &str) -> Option<(&str, &str)> {
    let rest = url.trim().strip_prefix("http://")?;
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    if host.is_empty() {
        return None;
    }
    Some((host, path))
}

/// The `tracing` layer that converts the server's spans to OTLP and queues them for export.
pub struct Otlp {
    sampler: Sampler,
    sender: SyncSender<Span>,
}

impl Otlp {
    /// Starts the exporter's thread, which lives as long as the process.
    pub fn start(settings: &OtlpSettings, node: Option<&str>) -> Self {
        let (sender, receiver) = sync_channel(QUEUED_SPANS_MAX);
        let mut settings = settings.clone();
        if let Some(node) = node {
            settings
                .resource
                .insert("service.instance.id".into(), node.to_owned());
        }

        let sampler = settings.sampler;
        if let Err(error) =
            spawn_supervised_thread("span export", move || export(&settings, &receiver))
        {
            // Logging is not set up yet.
            let _ = writeln!(
                std::io::stderr(),
                "mainstay: spans are not exported, because their thread did not start: {error}"
            );
        }

        Self { sampler, sender }
    }
}

/// A span that has not ended yet. It is kept in the extensions of `tracing`'s span.
struct OpenSpan {
    span: Span,
    sampled: bool,
    /// The caller's `traceparent` header, if the span has such a field.
    traceparent: Option<String>,
}

impl Visit for OpenSpan {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "traceparent" => self.traceparent = Some(value.to_owned()),
            "otel.name" => self.span.name = value.to_owned(),
            "otel.kind" => self.span.kind = spans::kind(value),
            "error" => self.span.status = Some(spans::failed(value)),
            _ if value.is_empty() => {}
            name => self.add(name, AnyValue::text(value)),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field.name(), AnyValue::integer(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(
            field.name(),
            AnyValue::integer(i64::try_from(value).unwrap_or(i64::MAX)),
        );
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

impl OpenSpan {
    /// Makes this span a child of `parent`.
    fn attach_to(&mut self, parent: Parent) {
        self.span.trace_id = parent.trace_id;
        self.span.parent_span_id = parent.span_id;
    }

    /// Adds an attribute.
    fn add(&mut self, name: &str, value: AnyValue) {
        self.span.attributes.push(KeyValue {
            key: name.to_owned(),
            value: Some(value),
        });
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Otlp {
    /// Begins a span: gives it an id, finds its trace and parent, and decides whether it is sampled. That state stays
    /// in the span's extensions until it closes.
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };

        let mut open = OpenSpan {
            span: Span {
                name: span.name().to_owned(),
                start: now_nanos(),
                kind: spans::kind(""),
                ..Span::default()
            },
            sampled: true,
            traceparent: None,
        };
        attributes.record(&mut open);
        open.span.span_id = spans::random()[..8].to_vec();

        // A parent in this process has made the sampling decision already. Only a span without one can continue the
        // caller's trace, and a span without either begins a new trace.
        let local_parent = span.parent().and_then(|parent| {
            let extensions = parent.extensions();
            let parent = extensions.get::<OpenSpan>()?;
            Some(Parent::new(
                &parent.span.trace_id,
                &parent.span.span_id,
                parent.sampled,
            ))
        });
        if let Some(parent) = local_parent {
            open.sampled = parent.sampled;
            open.attach_to(parent);
        } else if let Some(parent) = open.traceparent.as_deref().and_then(Parent::read) {
            open.sampled = self.sampler.samples_child(parent.sampled, &parent.trace_id);
            open.attach_to(parent);
        } else {
            open.span.trace_id = spans::random().to_vec();
            open.sampled = self.sampler.samples_root(&open.span.trace_id);
        }

        span.extensions_mut().insert(open);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if let Some(open) = span.extensions_mut().get_mut::<OpenSpan>() {
            values.record(open);
        }
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let Some(span) = context.span(&id) else {
            return;
        };

        let open = span.extensions_mut().remove::<OpenSpan>();
        if let Some(mut open) = open.filter(|open| open.sampled) {
            open.span.end = now_nanos();
            // If the collector is too slow, spans are dropped; calls never wait for it.
            let _full = self.sender.try_send(open.span);
        }
    }
}

/// The wall clock in nanoseconds since 1970.
fn now_nanos() -> u64 {
    let since = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// The exporter's thread: sends batches until the process ends.
fn export(settings: &OtlpSettings, receiver: &Receiver<Span>) {
    let client = Client::direct();
    while let Ok(first) = receiver.recv() {
        // A batch is sent when it is full, or when its first span has waited for the delay.
        let mut batch = vec![first];
        let deadline = Instant::now() + settings.delay;
        while batch.len() < BATCH_SPANS_MAX {
            match receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(span) => batch.push(span),
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => break,
            }
        }

        let count = batch.len();
        if let Err(error) = post(settings, &client, encode_request(settings, batch)) {
            tracing::warn!(component = "tracing", %error, lost = count, "spans were not exported");
        }
    }
}

/// Encodes a batch of spans as the body of a request.
fn encode_request(settings: &OtlpSettings, spans: Vec<Span>) -> Vec<u8> {
    let attribute = |(key, value): (&String, &String)| KeyValue {
        key: key.clone(),
        value: Some(AnyValue::text(value)),
    };
    let scope = Scope {
        name: "mainstay".into(),
        version: env!("CARGO_PKG_VERSION").into(),
    };
    let resource = Resource {
        attributes: settings.resource.iter().map(attribute).collect(),
    };
    let scope_spans = vec![ScopeSpans {
        scope: Some(scope),
        spans,
    }];

    Export {
        resource_spans: vec![ResourceSpans {
            resource: Some(resource),
            scope_spans,
        }],
    }
    .encode_to_vec()
}

/// Sends one request to the collector. It uses a runtime of its own, since spans are exported before the server's
/// runtime has started too.
fn post(
    settings: &OtlpSettings,
    client: &Client,
    body: Vec<u8>,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut request = hyper::Request::post(format!("http://{}{}", settings.host, settings.path));
    for (name, value) in &settings.headers {
        request = request.header(name, value.as_bytes());
    }
    let request = request
        .header("content-type", "application/x-protobuf")
        .body(body.into())?;
    let response = client.send(request, RESPONSE_BYTES_MAX);

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let status = runtime
        .block_on(async { tokio::time::timeout(settings.timeout, response).await })??
        .status();

    if status.is_success() {
        Ok(())
    } else {
        Err(format!("the collector answered {status}").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standard_variables_are_read() {
        let env = |pairs: &'static [(&str, &str)]| {
            move |name: &str| {
                pairs
                    .iter()
                    .find(|(key, _)| *key == name)
                    .map(|(_, value)| (*value).to_owned())
            }
        };
        let of = |flag: Option<&str>, pairs| OtlpSettings::of(flag, env(pairs), &mut Vec::new());
        assert!(of(None, &[]).expect("reads").is_none());
        let read = of(
            None,
            &[
                ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c:4318/"),
                ("OTEL_RESOURCE_ATTRIBUTES", "a=b, service.name=s"),
            ],
        );
        let read = read.expect("reads").expect("is on");
        assert_eq!(
            (read.host.as_str(), read.path.as_str()),
            ("c:4318", "/v1/traces")
        );
        assert_eq!(
            (
                read.resource["service.name"].as_str(),
                read.resource["a"].as_str()
            ),
            ("s", "b")
        );
        assert!(of(Some("https://c"), &[]).is_err());
        let off = of(
            None,
            &[
                ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c:1"),
                ("OTEL_SDK_DISABLED", "TRUE"),
            ],
        );
        assert!(off.expect("reads").is_none());
    }

    #[test]
    fn what_the_environment_says_never_stops_the_start() {
        let of = |pairs: &[(&str, &str)]| {
            let env = |name: &str| {
                pairs
                    .iter()
                    .find(|(key, _)| *key == name)
                    .map(|(_, value)| (*value).to_owned())
            };
            let mut warnings = Vec::new();
            let read = OtlpSettings::of(None, env, &mut warnings).expect("only a flag refuses");
            (read.map(|read| (read.host, read.path)), warnings.len())
        };
        let collector = Some(("c:4318".to_owned(), "/v1/traces".to_owned()));
        assert_eq!(of(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "")]), (None, 0));
        assert_eq!(
            of(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "https://c:4318")]),
            (None, 1)
        );
        assert_eq!(
            of(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "collector")]),
            (None, 1)
        );
        let sampled = |name, argument| {
            of(&[
                ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c:4318"),
                ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", ""),
                ("OTEL_TRACES_SAMPLER", name),
                ("OTEL_TRACES_SAMPLER_ARG", argument),
            ])
        };
        assert_eq!(sampled("", ""), (collector.clone(), 0));
        assert_eq!(
            sampled("jaeger_remote", "endpoint=http://c"),
            (collector.clone(), 1)
        );
        assert_eq!(sampled("traceidratio", "half"), (collector, 1));
    }
}
