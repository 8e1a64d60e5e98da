//! OTLP's protobuf messages for spans, the W3C `traceparent` header with which a caller names its span, and sampling.

use std::hash::{BuildHasher, RandomState};

use super::TelemetryError;

/// OTLP's `ExportTraceServiceRequest`. The messages below have only the fields that the server sends.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Export {
    #[prost(message, repeated, tag = "1")]
    pub resource_spans: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    pub resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    pub scope_spans: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Resource {
    #[prost(message, repeated, tag = "1")]
    pub attributes: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    pub scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    pub spans: Vec<Span>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Scope {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub version: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Span {
    #[prost(bytes = "vec", tag = "1")]
    pub trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub name: String,
    #[prost(int32, tag = "6")]
    pub kind: i32,
    /// Nanoseconds since 1970.
    #[prost(fixed64, tag = "7")]
    pub start: u64,
    #[prost(fixed64, tag = "8")]
    pub end: u64,
    #[prost(message, repeated, tag = "9")]
    pub attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    pub status: Option<Status>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Status {
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(int32, tag = "3")]
    pub code: i32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct KeyValue {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(message, optional, tag = "2")]
    pub value: Option<AnyValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct AnyValue {
    #[prost(oneof = "Value", tags = "1, 3")]
    pub value: Option<Value>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Value {
    #[prost(string, tag = "1")]
    Text(String),
    #[prost(int64, tag = "3")]
    Integer(i64),
}

impl AnyValue {
    pub fn text(text: &str) -> Self {
        Self {
            value: Some(Value::Text(text.to_owned())),
        }
    }

    pub fn integer(number: i64) -> Self {
        Self {
            value: Some(Value::Integer(number)),
        }
    }
}

/// OTLP's `SPAN_KIND_INTERNAL`.
const KIND_INTERNAL: i32 = 1;
/// OTLP's `SPAN_KIND_SERVER`.
const KIND_SERVER: i32 = 2;
/// OTLP's `STATUS_CODE_ERROR`.
const STATUS_ERROR: i32 = 2;

/// OTLP's number for the value of a span's `otel.kind` field.
pub fn kind(name: &str) -> i32 {
    if name == "server" {
        KIND_SERVER
    } else {
        KIND_INTERNAL
    }
}

/// The status of a span that failed.
pub fn failed(message: &str) -> Status {
    Status {
        message: message.to_owned(),
        code: STATUS_ERROR,
    }
}

/// 128 random bits for an id. Ids must be distinct, not secret, so the keys of the standard hasher are random enough.
pub fn random() -> [u8; 16] {
    let half = || RandomState::new().hash_one(std::time::Instant::now());
    ((u128::from(half()) << 64) | u128::from(half()).max(1)).to_be_bytes()
}

/// The parent of a span: its trace, its id, and whether it is sampled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    pub trace_id: Vec<u8>,
    pub span_id: Vec<u8>,
    pub sampled: bool,
}

impl Parent {
    pub fn new(trace_id: &[u8], span_id: &[u8], sampled: bool) -> Self {
        Self {
            trace_id: trace_id.to_vec(),
            span_id: span_id.to_vec(),
            sampled,
        }
    }

    /// Parses a `traceparent` header: `VERSION-TRACE-SPAN-FLAGS`. A malformed one counts as absent.
    pub fn read(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let version = parts.next()?;
        let trace_id = hex(parts.next()?, 16)?;
        let span_id = hex(parts.next()?, 8)?;
        let flags = hex(parts.next()?, 1)?;

        // Version `ff` is invalid. Later versions may append fields, but version `00` has none.
        let has_surplus = version == "00" && parts.next().is_some();
        if version.len() != 2 || version == "ff" || has_surplus {
            return None;
        }

        let is_zero = |id: &[u8]| id.iter().all(|byte| *byte == 0);
        if is_zero(&trace_id) || is_zero(&span_id) {
            return None;
        }

        Some(Self {
            trace_id,
            span_id,
            sampled: flags.first()? & 1 == 1,
        })
    }
}

/// Decodes exactly `bytes` bytes of lower-case hexadecimal.
fn hex(text: &str, bytes: usize) -> Option<Vec<u8>> {
    let is_hex = text
        .bytes()
        .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    if text.len() != 2 * bytes || !is_hex {
        return None;
    }

    (0..bytes)
        .map(|at| u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok())
        .collect()
}

/// Decides which traces are exported.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sampler {
    /// The share of traces that is sampled, from 0 to 1.
    ratio: f64,
    /// Whether a caller's own decision overrides `ratio`.
    follows_parent: bool,
}

impl Default for Sampler {
    fn default() -> Self {
        Self {
            ratio: 1.0,
            follows_parent: true,
        }
    }
}

impl Sampler {
    /// The sampler for the values of `OTEL_TRACES_SAMPLER` and `OTEL_TRACES_SAMPLER_ARG`.
    pub fn of(name: Option<&str>, argument: Option<&str>) -> Result<Self, TelemetryError> {
        let name = name.unwrap_or("parentbased_always_on");
        let follows_parent = name.starts_with("parentbased_");

        let ratio = match name.trim_start_matches("parentbased_") {
            "always_on" => 1.0,
            "always_off" => 0.0,
            "traceidratio" => {
                let ratio = argument
                    .unwrap_or("1")
                    .parse()
                    .ok()
                    .filter(|ratio| (0.0..=1.0).contains(ratio));
                ratio.ok_or(TelemetryError::InvalidSamplerRatio)?
            }
            _ => {
                return Err(TelemetryError::UnknownSampler {
                    name: name.to_owned(),
                });
            }
        };

        Ok(Self {
            ratio,
            follows_parent,
        })
    }

    /// Whether to sample a trace that begins on this server.
    pub fn samples_root(&self, trace_id: &[u8]) -> bool {
        // Other implementations use the same half of the id, so they all sample the same traces.
        let half = trace_id
            .last_chunk::<8>()
            .map_or(0, |bytes| u64::from_be_bytes(*bytes));
        self.ratio >= 1.0 || ((half >> 1) as f64) < self.ratio * 2f64.powi(63)
    }

    /// Whether to sample a span whose parent is in the caller's process.
    pub fn samples_child(&self, parent_sampled: bool, trace_id: &[u8]) -> bool {
        if self.follows_parent {
            parent_sampled
        } else {
            self.samples_root(trace_id)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_callers_span_is_read() {
        let parent =
            Parent::read("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01").expect("reads");
        assert_eq!(
            (parent.trace_id[0], parent.span_id[7], parent.sampled),
            (0x0a, 0x31, true)
        );
        for wrong in [
            "",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
            "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-00000000000000000000000000000000-b7ad6b7169203331-01",
            "00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-x",
        ] {
            assert_eq!(Parent::read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn samplers_have_their_standard_names() {
        let kept = |name: &str, argument: &str| {
            let sampler = Sampler::of(Some(name), Some(argument)).expect("is known");
            (0..1_000)
                .filter(|_| sampler.samples_root(&random()))
                .count()
        };
        assert_eq!((kept("always_on", ""), kept("always_off", "")), (1_000, 0));
        assert!((100..400).contains(&kept("parentbased_traceidratio", "0.25")));
        assert!(Sampler::of(Some("traceidratio"), Some("2")).is_err());
        assert!(Sampler::of(Some("jaeger_remote"), None).is_err());
        assert!(
            !Sampler::of(None, None)
                .expect("is known")
                .samples_child(false, &random())
        );
    }
}
