//! Hot reload of the configuration file, the dynamic configuration file, and what other modules register here: access
//! rules and certificates. All are checked every 10 seconds and on SIGHUP.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use mainstay_base::Live;
use mainstay_base::sync::lock;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;

use super::dynamic_config::Tuning;
use super::dynamic_config::file::DynamicFile;
use super::hangup::Hangups;
use super::settings::Settings;
use super::settings_file;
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
    dynamic: Arc<Mutex<DynamicSources>>,
    pub tuning: Tuning,
    /// Calls that take longer are logged.
    pub slow_call: Live<Option<Duration>>,
}

#[derive(Default)]
struct Inner {
    settings: Option<Box<dyn SettingsSource>>,
    others: Vec<(String, Again)>,
}

/// What the dynamic configuration in use is made of. Either part changes without the other.
#[derive(Default)]
struct DynamicSources {
    /// KEY=JSON, from flags, variables and the configuration file.
    pairs: Vec<String>,
    defaults: Vec<String>,
    /// The last good content of the dynamic configuration file.
    file: DynamicFile,
    /// That file, and what it held when it was last looked at or why that could not be read.
    seen: Option<(PathBuf, Result<Vec<u8>, Failure>)>,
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
    pub fn start(&self, settings: &Settings) -> Result<(), Failure> {
        self.tune(settings)?;
        if let Some(path) = &settings.dynamic_file {
            self.read_dynamic_file(path, true)?;
        }
        if let Some(sources) = &self.inner().settings {
            sources.log();
            if settings.log_all {
                sources.log_all();
            }
        }
        let all = self.clone();
        TokioRuntime::spawn_supervised("reload", async move {
            let mut hangups = Hangups::listen();
            loop {
                let asked = TokioRuntime::timeout(EVERY, hangups.next()).await.is_ok();
                let all = all.clone();
                TokioRuntime::disk(move || all.look(asked)).await;
            }
        });
        Ok(())
    }

    /// Passes on what a running server can take over.
    fn tune(&self, settings: &Settings) -> Result<(), Failure> {
        self.slow_call.set(settings.log.slow);
        let mut dynamic = lock(&self.dynamic);
        self.tuning.set(
            &dynamic
                .file
                .config(&settings.dynamic_defaults, &settings.dynamic_values)?,
        );
        dynamic.defaults.clone_from(&settings.dynamic_defaults);
        dynamic.pairs.clone_from(&settings.dynamic_values);
        Ok(())
    }

    /// Uses the file if it has changed, and answers whether it had. If somebody `asked`, its error is returned again.
    fn read_dynamic_file(&self, path: &Path, asked: bool) -> Result<bool, Failure> {
        let now = settings_file::read(path);
        let mut dynamic = lock(&self.dynamic);
        let is_new = dynamic.seen.as_ref().is_none_or(|(_, seen)| *seen != now);
        if !is_new && !asked {
            return Ok(false);
        }
        let file = now
            .as_ref()
            .map_err(Clone::clone)
            .and_then(|content| DynamicFile::of(path, content));
        dynamic.seen = Some((path.to_owned(), now));
        let file = file?;
        self.tuning
            .set(&file.config(&dynamic.defaults, &dynamic.pairs)?);
        if is_new {
            file.report(&dynamic.pairs).log(path);
        }
        dynamic.file = file;
        Ok(is_new)
    }

    /// Reads again what has changed. If somebody `asked` for it, they hear of it in any case.
    fn look(&self, asked: bool) {
        let mut inner = self.inner();
        let take_over = |settings: &Settings| {
            telemetry::change(&settings.log);
            told(
                "the dynamic configuration's values",
                self.tune(settings).map(|()| false),
            );
        };
        let settings = inner.settings.as_mut();
        let mut changed = settings
            .is_some_and(|settings| told("the settings", settings.again(asked, &take_over)));
        let path = lock(&self.dynamic)
            .seen
            .as_ref()
            .map(|(path, _)| path.clone());
        // A pipe can be read once.
        if let Some(path) = path.filter(|path| !path.exists() || path.is_file()) {
            changed |= told(
                "the dynamic configuration's values",
                self.read_dynamic_file(&path, asked),
            );
        }
        for (what, again) in &mut inner.others {
            changed |= told(what, again());
        }
        if asked && !changed {
            tracing::info!(
                component = "settings",
                "SIGHUP: the settings have not changed"
            );
        }
    }
}

/// Logs what became of something, and answers whether there was anything to log.
fn told(what: &str, outcome: Result<bool, Failure>) -> bool {
    match outcome {
        Ok(false) => return false,
        Ok(true) => tracing::info!(component = "settings", "{what}: read again"),
        Err(wrong) => tracing::error!(
            component = "settings",
            "{wrong}; {what} in use stay as they are"
        ),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_dynamic_file_is_used_unless_it_is_wrong_or_gone() {
        let folder = tempfile::tempdir().expect("there is room");
        let (path, reload) = (folder.path().join("dynamic.yaml"), Reload::default());
        let save = |size: &str| {
            std::fs::write(&path, format!("limit.blobSize.error: [value: {size}]")).expect("writes")
        };
        let size_after_a_look = || {
            reload.look(false);
            reload.tuning.limits.get().blob_size
        };
        save("1");
        assert_eq!(reload.read_dynamic_file(&path, true), Ok(true));
        save("2");
        assert_eq!(size_after_a_look(), 2);
        save("much");
        assert_eq!(size_after_a_look(), 2);
        assert_eq!(
            reload.read_dynamic_file(&path, false),
            Ok(false),
            "the error is logged once"
        );
        assert!(
            reload.read_dynamic_file(&path, true).is_err(),
            "and again for whoever asks"
        );
        std::fs::remove_file(&path).expect("is there");
        assert_eq!(size_after_a_look(), 2);
        save("3");
        assert_eq!(size_after_a_look(), 3);
    }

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
