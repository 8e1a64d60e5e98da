//! The files that settings name, read as a start reads them.

use std::path::{Path, PathBuf};

use clap::FromArgMatches;

use super::ConfigError;
use super::completed::{Effective, EffectiveConfig, lenient, start};
use super::definitions::{DYNAMIC, Definitions, Which};
use crate::serve::auth::{self, AuthFlags};
use crate::serve::dynamic_config::file::DynamicFile;
use crate::serve::nexus::NexusFlags;
use crate::serve::reload::Reload;
use crate::serve::tls::{Ports, TlsFlags};

/// Paths of security settings that the server writes, and does not read.
const WRITTEN: [&str; 1] = ["audit-log"];

/// Fails for what would stop a start. Returns what else there is to say, each line beginning with a new line.
pub fn check(completed: &EffectiveConfig) -> Result<String, ConfigError> {
    let mut said = String::new();
    let hidden = hidden_files(completed);
    if hidden.is_empty() {
        check_security(completed)?;
    } else {
        said = format!(
            "\ncertificates and access rules were not checked: {}",
            hidden.join("; ")
        );
    }
    let effective = completed.effective();
    let values = |name: &'static str| effective.iter().filter(move |setting| setting.name == name);
    for path in values("dynamic-config-file")
        .flat_map(|setting| setting.values.iter().flatten())
        .map(Path::new)
    {
        let pair = |setting: &Effective| {
            Some(format!(
                "{}={}",
                setting.key.split_once('.')?.1,
                setting.values.as_ref()?.concat()
            ))
        };
        let (name, pairs) = (
            path.display(),
            values(DYNAMIC).filter_map(pair).collect::<Vec<_>>(),
        );
        said += &match why_hidden(path, path.parent()) {
            Some(why) => format!("\n{name} was not checked: {why}"),
            None => format!(
                "\n{name} is a valid dynamic configuration file{}",
                DynamicFile::read(path)
                    .map_err(ConfigError::serve)?
                    .report(&pairs)
                    .text()
            ),
        };
    }
    Ok(said)
}

fn check_security(completed: &EffectiveConfig) -> Result<(), ConfigError> {
    // Other flags that a start needs may be missing.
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
    Ports::open(&tls).map_err(ConfigError::serve)?;
    NexusFlags::from_arg_matches(flags)
        .ok()
        .map(NexusFlags::client)
        .transpose()
        .map_err(ConfigError::serve)?;
    check_callers(callers)
}

/// Reads the files that configure authentication.
pub fn check_callers(callers: AuthFlags) -> Result<(), ConfigError> {
    // Nobody runs this runtime, so the task that would fetch the keys of the identity provider never begins.
    let idle = tokio::runtime::Builder::new_current_thread()
        .build()
        .map_err(ConfigError::Runtime)?;
    let _inside = idle.enter();
    // Opening the audit log would create it, and as the wrong user.
    let flags = AuthFlags {
        audit_log: None,
        ..callers
    };
    auth::open(&flags, "", &Reload::default())
        .map(drop)
        .map_err(ConfigError::serve)
}

/// Why files of security settings cannot be judged by this process.
fn hidden_files(completed: &EffectiveConfig) -> Vec<String> {
    let definitions = Definitions::of(&completed.cli, Which::Start);
    let is_read = |name: &str| {
        !WRITTEN.contains(&name)
            && definitions
                .find(name)
                .is_some_and(|it| it.is_path() && it.is_of_security())
    };
    let mut hidden = Vec::new();
    for setting in completed
        .effective()
        .into_iter()
        .filter(|setting| is_read(&setting.name))
    {
        for path in setting.values.into_iter().flatten().map(PathBuf::from) {
            if setting.name.ends_with("-dir") {
                let inside = std::fs::read_dir(&path).into_iter().flatten().flatten();
                hidden.extend(
                    inside
                        .filter_map(|entry| why_hidden(&entry.path(), None))
                        .take(1),
                );
            } else {
                hidden.extend(why_hidden(&path, path.parent()));
            }
        }
    }
    hidden
}

/// Settings are also checked on another machine than the server's, where even the directory is missing, and by another
/// user. That is no mistake in them.
fn why_hidden(path: &Path, directory: Option<&Path>) -> Option<String> {
    // A pipe is not opened: that would wait for its writer.
    let opened = std::fs::metadata(path).and_then(|it| {
        if it.is_file() {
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
