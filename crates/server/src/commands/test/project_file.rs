//! `mainstay-test.toml`: a project's exceptions, each on a line of its own with its reason.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mainstay_base::text::copying_mistake;
use mainstay_chaos::Kind;
use serde::Deserialize;

use super::error::ProjectFileError;
use super::flags::TestFlags;
use crate::serve::settings_file;

pub const NAME: &str = "mainstay-test.toml";

/// The file's tables. Each is named after a flag, and maps a value of that flag to the reason for it.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Exceptions {
    spare: BTreeMap<String, String>,
    may_fail: BTreeMap<String, String>,
    may_differ: BTreeMap<String, String>,
    except: BTreeMap<Kind, String>,
}

/// Adds the exceptions of the nearest file at or above the working directory to the flags.
pub fn apply(flags: &mut TestFlags) -> Result<(), ProjectFileError> {
    let working_directory = std::env::current_dir().map_err(ProjectFileError::WorkingDirectory)?;
    let mut candidates = working_directory
        .ancestors()
        .map(|directory| directory.join(NAME));
    let Some(path) = candidates.find(|path| path.exists()) else {
        return Ok(());
    };

    let text = settings_file::text(&settings_file::read(&path)?).map_err(|mistake| {
        ProjectFileError::Mistake {
            path: path.clone(),
            line: mistake.line,
            reason: mistake.what,
        }
    })?;
    let exceptions: Exceptions =
        toml::from_str(&text).map_err(|error| explain(path, &text, error))?;

    flags.spare.extend(exceptions.spare.into_keys());
    flags.may_fail.extend(exceptions.may_fail.into_keys());
    flags.may_differ.extend(exceptions.may_differ.into_keys());
    flags.except.extend(exceptions.except.into_keys());
    Ok(())
}

/// Finds the line that the parser has rejected, and the cure if the mistake is a common one.
fn explain(path: PathBuf, text: &str, error: toml::de::Error) -> ProjectFileError {
    let offset = error.span().map_or(0, |span| span.start);
    let before = text.bytes().take(offset);
    let line = 1 + before.filter(|byte| *byte == b'\n').count();
    let written = text.lines().nth(line - 1).unwrap_or_default();

    // In valid TOML, unusual characters stand in a reason or a comment, and are not the mistake.
    let is_toml = toml::from_str::<toml::Table>(text).is_ok();
    let reason = if is_toml {
        unquoted_dot(written)
    } else {
        copying_mistake(written.split('#').next().unwrap_or_default())
    };

    match reason {
        Some(reason) => ProjectFileError::Mistake { path, line, reason },
        None => ProjectFileError::Malformed {
            path,
            line,
            source: Box::new(error),
        },
    }
}

/// Explains a line like `spare.mail.send = "…"`, in which TOML takes `mail` for a table.
fn unquoted_dot(line: &str) -> Option<String> {
    let (key, _) = line.split_once('=')?;
    let (table, name) = key.trim().split_once('.')?;

    let is_mistaken = name.contains('.') && !name.contains(['"', '\'']);
    is_mistaken.then(|| format!("a type with a dot needs quotes; write {table}.\"{name}\""))
}

/// Formats a line of the file, for advice.
pub fn line(table: &str, name: &str, reason: &str) -> String {
    format!("{} = \"{reason}\"", key(table, name))
}

/// Formats the key of an exception. The name is quoted unless it is a bare key of TOML.
pub fn key(table: &str, name: &str) -> String {
    let is_bare = !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let key = if is_bare {
        name.into()
    } else {
        serde_json::Value::from(name).to_string()
    };
    format!("{table}.{key}")
}
