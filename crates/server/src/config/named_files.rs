//! Checks the files that settings name, by reading them as a start does.

use std::path::{Path, PathBuf};

use clap::FromArgMatches;

use super::ConfigError;
use super::completed::{Effective, EffectiveConfig, lenient, start};
use super::definitions::{DYNAMIC, Definitions, Which};
use crate::serve::auth::{self, AuthFlags};
use crate::serve::dynamic_config::DynamicConfig;
use crate::serve::dynamic_config::file::DynamicFile;
use crate::serve::nexus::NexusFlags;
use crate::serve::reload::Reload;
use crate::serve::tls::{Ports, TlsFlags};

/// The security settings whose file the server writes instead of reading it.
const WRITTEN_FILES: [&str; 1] = ["audit-log"];

/// Fails if a named file would stop a start. Otherwise returns lines for the report, each preceded by a newline.
pub fn check(completed: &EffectiveConfig) -> Result<String, ConfigError> {
    let mut report = String::new();

    // There is a reason for each security file that this user cannot read, or whose directory this machine lacks. That
    // is no mistake, since the server may run as another user or elsewhere.
    let reasons = inaccessible_files(completed);
    if reasons.is_empty() {
        check_security(completed)?;
    } else {
        report = format!(
            "\ncertificates and access rules were not checked: {}",
            reasons.join("; ")
        );
    }

    let effective = completed.effective();
    let values = |name: &'static str| effective.iter().filter(move |setting| setting.name == name);
    let dynamic_pairs: Vec<String> = values(DYNAMIC).filter_map(dynamic_pair).collect();

    // A start only warns of these values, so they are no mistakes. One that stops a start was reported before.
    let warnings = DynamicConfig::parse(&dynamic_pairs).map(|config| config.warnings());
    for warning in warnings.unwrap_or_default() {
        report += &format!("\n{warning}");
    }

    let dynamic_files =
        values("dynamic-config-file").flat_map(|setting| setting.values.iter().flatten());

    for path in dynamic_files.map(Path::new) {
        let name = path.display();
        if let Some(why) = why_inaccessible(path, path.parent()) {
            report += &format!("\n{name} was not checked: {why}");
            continue;
        }

        let file = DynamicFile::read(path)?;
        report += &format!(
            "\n{name} is a valid dynamic configuration file{}",
            file.report(&dynamic_pairs).text()
        );
    }

    Ok(report)
}

/// A value of the dynamic configuration as `KEY=VALUE`.
fn dynamic_pair(setting: &Effective) -> Option<String> {
    let (_table, key) = setting.key.split_once('.')?;
    Some(format!("{}={}", key, setting.values.as_ref()?.concat()))
}

/// Reads the certificates, keys and access rules that the settings name.
fn check_security(completed: &EffectiveConfig) -> Result<(), ConfigError> {
    // The parse is lenient, since other flags that a start needs may be missing.
    let matches = lenient(&completed.cli, &completed.arguments);
    let Some((_, flags)) = matches.as_ref().and_then(start) else {
        return Ok(());
    };
    let (Ok(tls), Ok(callers)) = (
        TlsFlags::from_arg_matches(flags),
        AuthFlags::from_arg_matches(flags),
    ) else {
        return Ok(());
    };

    Ports::open(&tls)?;
    if let Ok(nexus) = NexusFlags::from_arg_matches(flags) {
        nexus.client()?;
    }
    check_callers(callers)
}

/// Reads the files that configure authentication.
pub fn check_callers(callers: AuthFlags) -> Result<(), ConfigError> {
    // `auth::open` spawns a task that fetches the identity provider's keys. This runtime is never driven, so it does
    // not run.
    let idle = tokio::runtime::Builder::new_current_thread()
        .build()
        .map_err(ConfigError::Runtime)?;
    let _entered = idle.enter();

    // Opening the audit log would create it, and with the wrong owner.
    let flags = AuthFlags {
        audit_log: None,
        ..callers
    };
    auth::open(&flags, "", &Reload::default())
        .map(drop)
        .map_err(ConfigError::from)
}

/// Lists why files of security settings cannot be checked here: this user may not read them, or this machine lacks
/// their directory. Neither is a mistake, since the server may run as another user or on another machine.
fn inaccessible_files(completed: &EffectiveConfig) -> Vec<String> {
    let definitions = Definitions::of(&completed.cli, Which::Start);
    let is_security_file = |name: &str| {
        !WRITTEN_FILES.contains(&name)
            && definitions
                .find(name)
                .is_some_and(|setting| setting.is_path() && setting.is_of_security())
    };

    let mut reasons = Vec::new();
    for setting in completed
        .effective()
        .into_iter()
        .filter(|setting| is_security_file(&setting.name))
    {
        for path in setting.values.into_iter().flatten().map(PathBuf::from) {
            if setting.name.ends_with("-dir") {
                // One reason is enough for a whole directory.
                let mut entries = std::fs::read_dir(&path).into_iter().flatten().flatten();
                reasons.extend(entries.find_map(|entry| why_inaccessible(&entry.path(), None)));
            } else {
                reasons.extend(why_inaccessible(&path, path.parent()));
            }
        }
    }

    reasons
}

/// Why this process cannot check a file, if the reason is no mistake in the settings. They are often checked by another
/// user than the server's, or on another machine, where the whole `directory` is missing.
fn why_inaccessible(path: &Path, directory: Option<&Path>) -> Option<String> {
    // A pipe is not opened, since that would block until it has a writer.
    let opened = std::fs::metadata(path).and_then(|metadata| {
        if metadata.is_file() {
            std::fs::File::open(path).map(drop)
        } else {
            Ok(())
        }
    });
    if opened.is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied) {
        return Some(format!("this user may not read {}", path.display()));
    }

    let missing = directory.filter(|directory| directory.is_absolute() && !directory.exists())?;
    Some(format!(
        "this machine has no directory {}",
        missing.display()
    ))
}
