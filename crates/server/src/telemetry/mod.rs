//! Logging and tracing. The log goes to stderr, since stdout is for the banner. It has one line for each event, and
//! never contains a payload. `repeats` limits how often a call site logs, and `otlp` exports traces to a collector.

mod error;
pub mod line;
mod otlp;
mod repeats;
mod spans;

use std::io::{IsTerminal, Write};
use std::panic::PanicHookInfo;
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

/// The heading of these flags in `--help`.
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

/// Parses a duration into whole milliseconds. A bare number means milliseconds.
fn millis_or_number(text: &str) -> Result<u64, String> {
    let duration = parse_or_number(text, Duration::from_millis(1))?;
    if duration.subsec_nanos() % 1_000_000 != 0 {
        return Err("it must be whole milliseconds".into());
    }
    Ok(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// A server's settings for logging and tracing.
#[derive(Clone, Debug)]
pub struct LogSettings {
    level: LogLevel,
    format: LogFormat,
    /// The levels of single modules.
    targets: Targets,
    /// Calls that take longer are logged.
    pub slow: Option<Duration>,
    /// `None` if no traces are exported.
    otlp: Option<OtlpSettings>,
    /// How many calls per second are traced in addition to those that their client traces.
    pub traced_per_second: u32,
    /// Warnings about invalid variables. They are logged once logging has started.
    warnings: Vec<String>,
}

impl LogFlags {
    /// Combines the flags with this process's variables. `default_level` applies without `--log-level`.
    pub fn settings(&self, default_level: LogLevel) -> Result<LogSettings, TelemetryError> {
        self.settings_in(default_level, |name| std::env::var(name).ok())
    }

    /// Like [`Self::settings`], but `value` returns the value of a variable.
    pub fn settings_in(
        &self,
        default_level: LogLevel,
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

        // An invalid flag stops the start. An invalid variable is only a warning.
        let targets = match (&self.log_filter, value("MAINSTAY_LOG_FILTER")) {
            (Some(flag), _) => parse("--log-filter", flag)?,
            (None, Some(text)) => parse("MAINSTAY_LOG_FILTER", &text).unwrap_or_else(|error| {
                warnings.push(error.to_string());
                Targets::new()
            }),
            (None, None) => Targets::new(),
        };
        let otlp = OtlpSettings::of(self.otlp_endpoint.as_deref(), value, &mut warnings)?;

        Ok(LogSettings {
            level: self.log_level.unwrap_or(default_level),
            format: self.log_format,
            targets,
            slow: Some(Duration::from_millis(self.log_slow_ms)).filter(|slow| !slow.is_zero()),
            otlp,
            traced_per_second: self.otlp_calls_per_second,
            warnings,
        })
    }
}

/// Applies another level, filter and format to the installed logging.
type Change = Box<dyn Fn(&LogSettings) + Send + Sync>;
/// Set by [`start`] and called by [`change`].
static CHANGE: OnceLock<Change> = OnceLock::new();

/// Installs logging, tracing and the panic hook for the process. `node` is the node's name in its cluster.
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

    // This fails only if logging is installed already.
    if tracing::subscriber::set_global_default(subscriber).is_ok() {
        // This closure is how a reload of the settings changes the format and the filter.
        let _first = CHANGE.set(Box::new(move |settings| {
            *style.write().unwrap_or_else(PoisonError::into_inner) = self::style(settings.format);
            // This fails only if the subscriber has been dropped.
            let _ = handle.reload(self::filter(settings));
        }));
    }

    for warning in &settings.warnings {
        tracing::warn!(component = "process", "{warning}");
    }
    std::panic::set_hook(Box::new(log_panic));
}

/// The panic hook: reports a panic as one line of the log.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let at = panic
        .location()
        .map(ToString::to_string)
        .unwrap_or_default();
    let message = panic
        .payload_as_str()
        .unwrap_or("something that is not text");
    tracing::error!(error = message, at, component = "process", "panic");
}

/// Applies another level, filter and format to the log. The settings of tracing stay as they were.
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

/// Decides which events are logged. The operator's filter overrides the defaults for libraries.
fn filter(settings: &LogSettings) -> Targets {
    let level = match settings.level {
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Never => LevelFilter::OFF,
    };

    // The Raft library and the HTTP stack warn about much that is normal.
    let library_level = match level {
        LevelFilter::DEBUG => LevelFilter::INFO,
        _ => level.min(LevelFilter::ERROR),
    };
    let libraries =
        ["openraft", "h2", "hyper", "tonic", "tower"].map(|target| (target, library_level));
    let mut filter = Targets::new().with_default(level).with_targets(libraries);

    // This module logs an error for each call to a stopped group, which happens at every planned stop. The caller gets
    // that error anyway, so the module is silent unless the operator asks for it.
    const RAFT_CALLS: &str = "openraft::raft";
    let is_requested = level == LevelFilter::DEBUG
        || settings
            .targets
            .iter()
            .any(|(target, _)| RAFT_CALLS.starts_with(target));
    if !is_requested {
        filter = filter.with_target(RAFT_CALLS, LevelFilter::OFF);
    }

    // Spans with the target `TRACE` are only exported as traces, and never logged.
    filter
        .with_targets(&settings.targets)
        .with_target(TRACE, LevelFilter::OFF)
}

/// The layer that writes each event as a line to stderr.
struct Lines {
    style: Arc<RwLock<Style>>,
    /// The node's name, which is added to every line.
    node: Option<String>,
    repeats: Repeats,
}

impl<S: Subscriber> Layer<S> for Lines {
    /// Writes an event to stderr, unless its call site logs too often. The next line of that site then has the number
    /// of dropped ones in `repeated`.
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
