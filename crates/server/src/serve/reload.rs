//! Hot reload of the configuration file, the dynamic configuration file, and what other modules register here: access
//! rules and certificates. All are checked every 10 seconds and on SIGHUP.

use std::error::Error;
use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use mainstay_base::Live;
use mainstay_base::sync::lock;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;

use super::dynamic_config::file::DynamicFile;
use super::dynamic_config::{DynamicConfigError, Tuning, ValueError};
use super::hangup::Hangups;
use super::settings::Settings;
use super::settings_file::{self, SettingsFileError};
use crate::telemetry;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Reloads one registered part, logs the outcome, and returns whether there was anything to log.
type Reloader = Box<dyn FnMut() -> bool + Send>;

/// Where the settings came from: the configuration file, the environment and the flags.
pub trait SettingsSource: Send {
    /// Logs the warnings that are no reason not to start.
    fn log(&self);

    /// Logs every setting with its value, except secrets.
    fn log_all(&self);

    /// Reads the file, and passes the settings to `take_over` if it changed. With `is_requested` (SIGHUP) also if it did not,
    /// so that its errors are reported again. Returns whether anything changed.
    fn again(
        &mut self,
        is_requested: bool,
        take_over: &dyn Fn(&Settings),
    ) -> Result<bool, Box<dyn Error>>;
}

/// The registry of all that is reloaded, and the live values that follow from it. Clones share both.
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
    others: Vec<Reloader>,
}

/// What the dynamic configuration in use is made of. Either part changes without the other.
#[derive(Default)]
struct DynamicSources {
    /// KEY=JSON, from flags, variables and the configuration file.
    pairs: Vec<String>,
    defaults: Vec<String>,
    /// The last good content of the dynamic configuration file.
    file: DynamicFile,
    /// The latest attempt to read that file; `None` if the server has no such file.
    last_read: Option<LastRead>,
}

/// What a file held when it was last read, whether or not that was valid, or why it could not be read.
struct LastRead {
    path: PathBuf,
    content: Result<Vec<u8>, SettingsFileError>,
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

    /// Registers the source from which the settings are reloaded.
    pub fn settings_from(&self, sources: impl SettingsSource + 'static) {
        self.inner().settings = Some(Box::new(sources));
    }

    /// Registers `reload`, which is called at each check on a thread that may block. `what` names it in the log.
    ///
    /// It applies what has changed, and returns whether anything had. If a file is invalid, it should keep the old
    /// settings and return the error once.
    pub fn add<E: Display>(
        &self,
        what: &str,
        mut reload: impl FnMut() -> Result<bool, E> + Send + 'static,
    ) {
        let what = what.to_owned();
        self.inner()
            .others
            .push(Box::new(move || log_outcome(&what, reload())));
    }

    /// Applies the initial settings, logs their warnings, and spawns the task that checks for changes.
    pub fn start(&self, settings: &Settings) -> Result<(), DynamicConfigError> {
        // `tune` applies the settings that can change while the server runs.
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

        let reload = self.clone();
        TokioRuntime::spawn_supervised("reload", async move {
            let mut hangups = Hangups::listen();
            loop {
                let is_requested = TokioRuntime::timeout(CHECK_INTERVAL, hangups.next())
                    .await
                    .is_ok();
                let reload = reload.clone();
                TokioRuntime::disk(move || reload.check_all(is_requested)).await;
            }
        });
        Ok(())
    }

    /// Applies those of the settings that can change while the server runs.
    fn tune(&self, settings: &Settings) -> Result<(), ValueError> {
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

    /// Applies the dynamic configuration file, and returns whether it had changed. An unchanged file is skipped unless
    /// `is_requested`, so its error is returned only once.
    fn read_dynamic_file(
        &self,
        path: &Path,
        is_requested: bool,
    ) -> Result<bool, DynamicConfigError> {
        let content = settings_file::read(path);
        let mut dynamic = lock(&self.dynamic);
        let is_new = dynamic
            .last_read
            .as_ref()
            .is_none_or(|last| last.content != content);
        if !is_new && !is_requested {
            return Ok(false);
        }

        let file = match &content {
            Ok(bytes) => DynamicFile::of(path, bytes),
            Err(error) => Err(error.clone().into()),
        };
        dynamic.last_read = Some(LastRead {
            path: path.to_owned(),
            content,
        });
        let file = file?;

        self.tuning
            .set(&file.config(&dynamic.defaults, &dynamic.pairs)?);
        if is_new {
            file.report(&dynamic.pairs).log(path);
        }
        dynamic.file = file;
        Ok(is_new)
    }

    /// Reloads what has changed. If the operator requested the check with SIGHUP, the log gets a line in any case.
    fn check_all(&self, is_requested: bool) {
        let mut inner = self.inner();

        // `again` reloads the configuration file, and calls this to apply the settings that need no restart.
        let take_over = |settings: &Settings| {
            telemetry::change(&settings.log);
            log_outcome(
                "the dynamic configuration's values",
                self.tune(settings).map(|()| false),
            );
        };
        // `log_outcome` returns whether it has logged a change or an error.
        let settings = inner.settings.as_mut();
        let mut changed = settings.is_some_and(|settings| {
            log_outcome("the settings", settings.again(is_requested, &take_over))
        });

        let path = lock(&self.dynamic)
            .last_read
            .as_ref()
            .map(|last| last.path.clone());
        // A pipe can be read only once.
        if let Some(path) = path.filter(|path| !path.exists() || path.is_file()) {
            changed |= log_outcome(
                "the dynamic configuration's values",
                self.read_dynamic_file(&path, is_requested),
            );
        }

        for reload in &mut inner.others {
            changed |= reload();
        }

        if is_requested && !changed {
            tracing::info!(
                component = "settings",
                "SIGHUP: the settings have not changed"
            );
        }
    }
}

/// Logs the outcome of reloading `what`, and returns whether there was anything to log.
fn log_outcome(what: &str, outcome: Result<bool, impl Display>) -> bool {
    match outcome {
        Ok(false) => return false,
        Ok(true) => tracing::info!(component = "settings", "{what}: read again"),
        Err(error) => tracing::error!(
            component = "settings",
            "{error}; {what} in use stay as they are"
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
            reload.check_all(false);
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
        reload.check_all(false);
        reload.check_all(true);
        assert_eq!(*counted.lock().expect("nobody panicked"), 6);
    }
}
