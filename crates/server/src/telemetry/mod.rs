//! Logging to stderr, since stdout is for the banner: one line for each event, and never a payload. `repeats` limits
//! how often the same line comes. `otlp` sends traces to a collector, if there is one.

mod error;
pub mod line;
mod otlp;
mod repeats;
mod spans;

use std::io::{IsTerminal, Write};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use clap::{Args, ValueEnum};
use mainstay_calendar::durations::parse_or_number;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::reload;

pub use error::TelemetryError;
use line::{Fields, Style};
use otlp::{Otlp, OtlpSettings};
use repeats::{Repeats, Verdict};

/// Spans with this target are exported as traces, and never logged.
const TRACE: &str = "mainstay::trace";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    Never,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
    Pretty,
}

const HEADING: &str = "Logging and tracing";

/// Flags that every command takes.
#[derive(Clone, Debug, Default, Args)]
pub struct LogFlags {
    /// The level of the log on stderr. Default: warn for start-dev, info for start.
    #[arg(long, global = true, help_heading = HEADING, value_enum, ignore_case = true)]
    pub log_level: Option<LogLevel>,
    /// The format of log lines.
    #[arg(long, global = true, help_heading = HEADING, value_enum, ignore_case = true, default_value = "text")]
    pub log_format: LogFormat,
    /// Log levels for single modules, such as mainstay_node=debug,openraft=info. Also MAINSTAY_LOG_FILTER.
    #[arg(long, global = true, help_heading = HEADING, value_name = "MODULE=LEVEL,...")]
    pub log_filter: Option<String>,
    /// Logs calls with a higher latency than this, except long polls: milliseconds, or a duration such as 5s. 0 disables it.
    #[arg(long, global = true, help_heading = HEADING, value_name = "MILLISECONDS", default_value_t = 2_000, value_parser = millis_or_number)]
    pub log_slow_ms: u64,
    /// Exports traces to this OpenTelemetry collector over OTLP/HTTP, such as `http://127.0.0.1:4318`. Also
    /// OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, global = true, help_heading = HEADING, value_name = "URL")]
    pub otlp_endpoint: Option<String>,
    /// How many calls per second are sampled for tracing. Calls that the client traces are always traced.
    #[arg(long, global = true, help_heading = HEADING, value_name = "CALLS", default_value_t = 100)]
    pub otlp_calls_per_second: u32,
}

/// Milliseconds, for a flag whose bare number is milliseconds.
fn millis_or_number(text: &str) -> Result<u64, String> {
    let span = parse_or_number(text, Duration::from_millis(1))?;
    if span.subsec_nanos() % 1_000_000 != 0 {
        return Err("it must be whole milliseconds".into());
    }
    Ok(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}

/// How a server logs.
#[derive(Clone, Debug)]
pub struct LogSettings {
    level: LogLevel,
    format: LogFormat,
    targets: Targets,
    /// Calls that take longer are logged.
    pub slow: Option<Duration>,
    /// None for no traces.
    otlp: Option<OtlpSettings>,
    /// Calls traced in a second that nobody else traces.
    pub traced_per_second: u32,
    /// What of the environment could not be used.
    warnings: Vec<String>,
}

impl LogFlags {
    /// What the flags say, with the level that a command has by itself.
    pub fn settings(&self, level: LogLevel) -> Result<LogSettings, TelemetryError> {
        self.settings_in(level, |name| std::env::var(name).ok())
    }

    /// The same in an environment: `value` tells what a variable holds.
    pub fn settings_in(
        &self,
        level: LogLevel,
        value: impl Fn(&str) -> Option<String>,
    ) -> Result<LogSettings, TelemetryError> {
        let mut warnings = Vec::new();
        let parse = |setting: &'static str, text: &str| {
            text.parse::<Targets>()
                .map_err(|source| TelemetryError::InvalidFilter {
                    setting,
                    text: text.to_owned(),
                    source,
                })
        };
        let targets = match (&self.log_filter, value("MAINSTAY_LOG_FILTER")) {
            (Some(flag), _) => parse("--log-filter", flag)?,
            (None, Some(text)) => parse("MAINSTAY_LOG_FILTER", &text).unwrap_or_else(|wrong| {
                warnings.push(wrong.to_string());
                Targets::new()
            }),
            (None, None) => Targets::new(),
        };
        let slow = Some(Duration::from_millis(self.log_slow_ms)).filter(|slow| !slow.is_zero());
        let otlp = OtlpSettings::of(self.otlp_endpoint.as_deref(), value, &mut warnings)?;
        let (level, format) = (self.log_level.unwrap_or(level), self.log_format);
        let traced_per_second = self.otlp_calls_per_second;
        Ok(LogSettings {
            level,
            format,
            targets,
            slow,
            otlp,
            traced_per_second,
            warnings,
        })
    }
}

/// Gives the logging of this process another level, filter and format.
type Change = Box<dyn Fn(&LogSettings) + Send + Sync>;
static CHANGE: OnceLock<Change> = OnceLock::new();

/// Installs logging for the process. `node` is the node's name in its cluster.
pub fn start(settings: &LogSettings, node: Option<&str>) {
    let style = Arc::new(RwLock::new(style(settings.format)));
    let lines = Lines {
        style: Arc::clone(&style),
        node: node.map(str::to_owned),
        repeats: Repeats::default(),
    };
    let (filter, handle) = reload::Layer::new(filter(settings));
    let traces = settings.otlp.as_ref().map(|otlp| Otlp::start(otlp, node));
    let traces = traces
        .map(|traces| traces.with_filter(Targets::new().with_target(TRACE, LevelFilter::INFO)));
    let subscriber = tracing_subscriber::registry()
        .with(traces)
        .with(lines.with_filter(filter));
    // It fails only if logging is installed already.
    if tracing::subscriber::set_global_default(subscriber).is_ok() {
        let _first = CHANGE.set(Box::new(move |settings| {
            *style.write().unwrap_or_else(PoisonError::into_inner) = self::style(settings.format);
            // It fails only if logging is gone.
            let _ = handle.reload(self::filter(settings));
        }));
    }
    settings
        .warnings
        .iter()
        .for_each(|warning| tracing::warn!(component = "process", "{warning}"));
    std::panic::set_hook(Box::new(|panic| {
        let at = panic
            .location()
            .map(ToString::to_string)
            .unwrap_or_default();
        let what = panic
            .payload_as_str()
            .unwrap_or("something that is not text");
        tracing::error!(error = what, at, component = "process", "panic");
    }));
}

/// Logs with another level, filter and format from now on. Traces stay as they are.
pub fn change(settings: &LogSettings) {
    if let Some(change) = CHANGE.get() {
        change(settings);
    }
}

fn style(format: LogFormat) -> Style {
    match format {
        LogFormat::Json => Style::Json,
        LogFormat::Text => Style::Text { colour: false },
        LogFormat::Pretty => Style::Text {
            colour: std::io::stderr().is_terminal(),
        },
    }
}

fn filter(settings: &LogSettings) -> Targets {
    let level = match settings.level {
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Never => LevelFilter::OFF,
    };
    // The Raft library and the HTTP stack warn about much that is normal.
    let quiet = match level {
        LevelFilter::DEBUG => LevelFilter::INFO,
        _ => level.min(LevelFilter::ERROR),
    };
    let libraries = ["openraft", "h2", "hyper", "tonic", "tower"].map(|target| (target, quiet));
    // Whoever calls a group that has stopped gets that as an answer; this module logs it besides, at each planned stop.
    let answered = ("openraft::raft", LevelFilter::OFF);
    let own: Vec<_> = settings.targets.iter().collect();
    let is_wanted =
        level == LevelFilter::DEBUG || own.iter().any(|(target, _)| answered.0.starts_with(target));
    let filter = Targets::new().with_default(level).with_targets(libraries);
    let filter = if is_wanted {
        filter
    } else {
        filter.with_targets([answered])
    };
    let filter = filter.with_targets(
        own.into_iter()
            .map(|(target, level)| (target.to_owned(), level)),
    );
    filter.with_target(TRACE, LevelFilter::OFF)
}

/// Writes each event as a line.
struct Lines {
    style: Arc<RwLock<Style>>,
    node: Option<String>,
    repeats: Repeats,
}

impl<S: Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let now = SystemTime::now();
        let repeated = match self.repeats.ask(event.metadata().callsite(), now) {
            Verdict::Write { repeated } => repeated,
            Verdict::Drop => return,
        };
        let mut fields = Fields::default();
        event.record(&mut fields);
        if let Some(node) = &self.node {
            fields.add_text("node", node);
        }
        if repeated > 0 {
            fields.add_number("repeated", repeated);
        }
        let style = *self.style.read().unwrap_or_else(PoisonError::into_inner);
        let line = fields.line(event.metadata(), now, style);
        // If stderr is closed, there is nowhere to report it.
        let _ = std::io::stderr().lock().write_all(line.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    /// What is logged of the Raft library's errors: those of its core, and those that callers get as answers.
    fn errors_of_raft(level: LogLevel, own: Option<&str>) -> [bool; 2] {
        let flags = LogFlags {
            log_filter: own.map(str::to_owned),
            ..LogFlags::default()
        };
        let filter = filter(&flags.settings_in(level, |_| None).expect("is a filter"));
        ["openraft::core::raft_core", "openraft::raft::raft_inner"]
            .map(|of| filter.would_enable(of, &Level::ERROR))
    }

    #[test]
    fn the_threshold_of_slow_calls_is_milliseconds_or_a_duration() {
        assert_eq!(
            ["1500", "+1500", "1.5s"].map(millis_or_number),
            [Ok(1500), Ok(1500), Ok(1500)]
        );
        assert_eq!(millis_or_number(&u64::MAX.to_string()), Ok(u64::MAX));
        assert!(
            millis_or_number("500us").is_err(),
            "it would become 0, which turns the setting off"
        );
    }

    #[test]
    fn libraries_are_as_quiet_as_the_server() {
        assert_eq!(errors_of_raft(LogLevel::Never, None), [false, false]);
        assert_eq!(errors_of_raft(LogLevel::Info, None), [true, false]);
        assert_eq!(errors_of_raft(LogLevel::Debug, None), [true, true]);
        assert_eq!(
            errors_of_raft(LogLevel::Info, Some("openraft=debug")),
            [true, true]
        );
    }
}
