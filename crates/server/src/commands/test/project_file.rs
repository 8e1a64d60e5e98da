//! `mainstay-test.toml`: a project's exceptions, each on a line of its own with its reason.

use std::collections::BTreeMap;

use mainstay_chaos::Kind;
use serde::Deserialize;

use super::flags::TestFlags;
use crate::Failure;
use crate::serve::settings_file;

pub const NAME: &str = "mainstay-test.toml";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Exceptions {
    spare: BTreeMap<String, String>,
    may_fail: BTreeMap<String, String>,
    may_differ: BTreeMap<String, String>,
    except: BTreeMap<Kind, String>,
}

/// Adds the nearest file at or above the working directory to the flags.
pub fn apply(flags: &mut TestFlags) -> Result<(), Failure> {
    let here =
        std::env::current_dir().map_err(|error| format!("the working directory: {error}"))?;
    let Some(file) = here
        .ancestors()
        .map(|it| it.join(NAME))
        .find(|file| file.exists())
    else {
        return Ok(());
    };
    let wrong = |line: usize, what: &str| format!("{}, line {line}: {what}", file.display());
    let text =
        settings_file::text(&settings_file::read(&file)?).map_err(|it| wrong(it.line, &it.what))?;
    let exceptions: Exceptions = toml::from_str(&text).map_err(|error| {
        let line = 1 + text
            .bytes()
            .take(error.span().map_or(0, |it| it.start))
            .filter(|byte| *byte == b'\n')
            .count();
        wrong(
            line,
            &format!(
                "{}; a line must be like spare.send_email = \"the reason\"",
                error.message()
            ),
        )
    })?;
    flags.spare.extend(exceptions.spare.into_keys());
    flags.may_fail.extend(exceptions.may_fail.into_keys());
    flags.may_differ.extend(exceptions.may_differ.into_keys());
    flags.except.extend(exceptions.except.into_keys());
    Ok(())
}

/// A line of the file.
pub fn line(table: &str, name: &str, reason: &str) -> String {
    let is_bare = !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let key = if is_bare {
        name.into()
    } else {
        serde_json::Value::from(name).to_string()
    };
    format!("{table}.{key} = \"{reason}\"")
}
