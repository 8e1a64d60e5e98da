//! Hot reload of the configuration file, and of what other modules register here: access rules and certificates. All
//! are checked every 10 seconds and on SIGHUP.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use mainstay_base::Live;
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::dynamic_config::Tuning;
use super::hangup::Hangups;
use super::settings::Settings;
use crate::{Failure, telemetry};

const EVERY: Duration = Duration::from_secs(10);

/// Uses what has changed, and answers whether anything had. What cannot be used is refused with a sentence, once; what
/// was in use stays.
type Again = Box<dyn FnMut() -> Result<bool, Failure> + Send>;

/// Where the settings came from: the configuration file, the environment and the flags.
pub trait SettingsSource: Send {
    /// Logs the warnings that are no reason not to start.
    fn log(&self);

    /// Logs every setting with its value, except secrets.
    fn log_all(&self);

    /// Reads the file, and passes the settings to `take_over` if it changed. With `asked` (SIGHUP) also if it did not,
    /// so that its errors are reported again. Returns whether anything changed.
    fn again(&mut self, asked: bool, take_over: &dyn Fn(&Settings)) -> Result<bool, Failure>;
}

/// All that can be read again. Clones share it.
#[derive(Clone, Default)]
pub struct Reload {
    inner: Arc<Mutex<Inner>>,
    pub tuning: Tuning,
    /// Calls that take longer are logged.
    pub slow_call: Live<Option<Duration>>,
}

#[derive(Default)]
struct Inner {
    settings: Option<Box<dyn SettingsSource>>,
    others: Vec<(String, Again)>,
}

impl fmt::Debug for Reload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reload")
    }
}

impl Reload {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        lock(&self.inner)
    }

    /// Has the settings read again from where they came from.
    pub fn settings_from(&self, sources: impl SettingsSource + 'static) {
        self.inner().settings = Some(Box::new(sources));
    }

    /// Has `again` called from time to time, on a thread that may wait for files. `what` names it in the log.
    pub fn add(&self, what: &str, again: impl FnMut() -> Result<bool, Failure> + Send + 'static) {
        self.inner().others.push((what.to_owned(), Box::new(again)));
    }

    /// Logs what was odd about the settings, and looks for changes from now on, in a task of its own.
    pub fn start(&self, settings: &Settings) {
        self.tune(settings);
        if let Some(sources) = &self.inner().settings {
            sources.log();
            if settings.log_all {
                sources.log_all();
            }
        }
        let all = self.clone();
        tokio::spawn(async move {
            let mut hangups = Hangups::listen();
            loop {
                let asked = TokioRuntime::timeout(EVERY, hangups.next()).await.is_ok();
                let all = all.clone();
                let _ = tokio::task::spawn_blocking(move || all.look(asked)).await;
            }
        });
    }

    /// Passes on what a running server can take over.
    fn tune(&self, settings: &Settings) {
        self.tuning.set(&settings.dynamic);
        self.slow_call.set(settings.log.slow);
    }

    /// Reads again what has changed. If somebody `asked` for it, they hear of it in any case.
    fn look(&self, asked: bool) {
        let mut inner = self.inner();
        let take_over = |settings: &Settings| {
            telemetry::change(&settings.log);
            self.tune(settings);
        };
        let settings = inner.settings.as_mut();
        let mut changed = settings.is_some_and(|settings| told("the settings", settings.again(asked, &take_over)));
        for (what, again) in &mut inner.others {
            changed |= told(what, again());
        }
        if asked && !changed {
            tracing::info!(component = "settings", "SIGHUP: the settings have not changed");
        }
    }
}

/// Logs what became of something, and answers whether there was anything to log.
fn told(what: &str, outcome: Result<bool, Failure>) -> bool {
    match outcome {
        Ok(false) => return false,
        Ok(true) => tracing::info!(component = "settings", "{what}: read again"),
        Err(wrong) => tracing::error!(component = "settings", "{wrong}; {what} in use stay as they are"),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_looked_at_though_one_part_fails() {
        let (reload, counted) = (Reload::default(), Arc::new(Mutex::new(0)));
        for outcome in [Err("wrong".to_owned()), Ok(false), Ok(true)] {
            let counted = Arc::clone(&counted);
            reload.add("rules", move || {
                *counted.lock().expect("nobody panicked") += 1;
                outcome.clone()
            });
        }
        reload.look(false);
        reload.look(true);
        assert_eq!(*counted.lock().expect("nobody panicked"), 6);
    }
}
