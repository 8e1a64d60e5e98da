//! Renders settings: as annotated lines for `config show`, as JSON, and as the file of `config example`.

use std::path::Path;

use clap::Command;
use serde_json::{Value, json};

use super::completed::Effective;
use super::definitions::{DYNAMIC, Definitions, NUMBER, Setting, Which};
use super::layers::Origin;
use super::variables;
use crate::serve::dynamic_config::KEYS;

/// The width at which the example's comments wrap.
const WIDTH: usize = 110;

/// Lines of `config show` that are longer than this do not move the column of origins.
const ALIGNED_WIDTH_MAX: usize = 50;

/// Formats `values` of a setting as TOML. A secret is shown only as "set", and a password in a URL is hidden.
pub fn shown(setting: &Effective, values: Option<&[String]>) -> String {
    match values {
        None => "not set".into(),
        Some(_) if setting.is_secret => "set".into(),
        Some(values) if setting.is_list => list(values),
        Some(values) if setting.is_switch => values.concat(),
        Some(values) => values
            .first()
            .map(|value| scalar(&without_password(value)))
            .unwrap_or_default(),
    }
}

/// Formats a list as TOML, without passwords.
fn list(values: &[String]) -> String {
    let values: Vec<_> = values
        .iter()
        .map(|value| scalar(&without_password(value)))
        .collect();
    format!("[{}]", values.join(", "))
}

/// Formats a value as TOML: an integer bare, anything else as a string.
fn scalar(value: &str) -> String {
    if value
        .parse::<i64>()
        .is_ok_and(|number| number.to_string() == value)
    {
        return value.to_owned();
    }

    toml::Value::from(value).to_string()
}

/// Hides the user and the password of a URL.
fn without_password(value: &str) -> String {
    let user = value
        .split_once("://")
        .and_then(|(scheme, rest)| Some((scheme, rest.split('/').next()?.rsplit_once('@')?.0)));

    match user {
        Some((scheme, user)) => {
            value.replacen(&format!("{scheme}://{user}@"), &format!("{scheme}://…@"), 1)
        }
        None => value.to_owned(),
    }
}

/// A line of TOML for each setting, with its origin in a comment.
pub fn lines(settings: &[Effective], file: Option<&Path>) -> String {
    let line = |setting: &Effective| match &setting.values {
        None => format!("# {} is not set", setting.key),
        values => format!("{} = {}", setting.key, shown(setting, values.as_deref())),
    };
    let lines: Vec<_> = settings
        .iter()
        .map(|setting| (line(setting), setting))
        .collect();

    let width = lines
        .iter()
        .map(|(line, _)| line.chars().count())
        .filter(|width| *width <= ALIGNED_WIDTH_MAX)
        .max()
        .unwrap_or_default();

    let place = |setting: &Effective| setting.origin.place(file);
    lines
        .iter()
        .map(|(line, setting)| format!("{line:width$}  # {}\n", place(setting)))
        .collect()
}

/// The settings as JSON, with an object for each.
pub fn json(settings: &[Effective], file: Option<&Path>) -> String {
    let object = |setting: &Effective| {
        let value = match &setting.values {
            None => Value::Null,
            Some(_) if setting.is_secret => json!("set"),
            Some(values) if setting.is_list => {
                values.iter().map(|value| without_password(value)).collect()
            }
            Some(values) if setting.is_switch => json!(values.concat() == "true"),
            Some(values) => values
                .first()
                .map(|value| json!(without_password(value)))
                .unwrap_or_default(),
        };

        let (source, place, line) = match &setting.origin {
            Origin::Default => ("default", None, None),
            Origin::Flag => ("flag", Some(format!("--{}", setting.name)), None),
            Origin::Variable(name) => ("environment", Some(name.clone()), None),
            Origin::File(line) => (
                "file",
                file.map(|path| path.display().to_string()),
                Some(*line),
            ),
        };
        json!({ "setting": setting.key, "value": value, "source": source, "place": place, "line": line })
    };

    json!({ "settings": settings.iter().map(object).collect::<Vec<_>>() }).to_string()
}

/// A configuration file with a command's settings and their defaults, except the hidden ones. Every value is commented
/// out, so the file changes nothing until it is edited.
pub fn example(cli: &Command, which: Which) -> String {
    let definitions = Definitions::of(cli, which);
    let is_shown = |setting: &&Setting| {
        setting.which == which && !setting.is_hidden() && setting.name != DYNAMIC
    };
    let shown = || definitions.iter().filter(is_shown);

    let mut text = format!(
        "# Settings of `mainstay server {}`, each with its default.\n\
         # Variables come before this file, as {}, and flags before both.\n",
        which.word(),
        variables::variable("log-level")
    );

    // In TOML, the keys that are in no table must come first.
    for setting in shown().filter(|setting| !setting.key.contains('.')) {
        text += &described(setting, &setting.key);
    }

    let mut tables: Vec<&str> = Vec::new();
    for (table, _) in shown().filter_map(|setting| setting.key.split_once('.')) {
        if !tables.contains(&table) {
            tables.push(table);
        }
    }
    for table in tables {
        text += &format!("\n[{table}]\n");
        for setting in shown() {
            if let Some((setting_table, key)) = setting.key.split_once('.')
                && setting_table == table
            {
                text += &described(setting, key);
            }
        }
    }

    text += "\n# Values of Temporal's dynamic configuration, by their names there.\n[dynamic]\n";
    for key in KEYS.iter() {
        text += &format!("#{} = …\n", key.name);
    }
    text
}

/// A setting's paragraph in the example: its help text, and the line `#key = default`.
fn described(setting: &Setting, key: &str) -> String {
    let arg = &setting.arg;
    let help = arg
        .get_long_help()
        .or(arg.get_help())
        .map(ToString::to_string)
        .unwrap_or_default();

    let choices: Vec<_> = arg
        .get_possible_values()
        .iter()
        .map(|value| value.get_name().to_owned())
        .collect();
    let mut text = format!("\n{}", comment(&format!("{}.", help.trim_end_matches('.'))));
    if !setting.is_switch() && !choices.is_empty() {
        text += &comment(&format!("One of {}.", choices.join(", ")));
    }

    let defaults: Vec<_> = arg
        .get_default_values()
        .iter()
        .map(|value| value.to_string_lossy().into_owned())
        .collect();
    let value = match defaults.first() {
        _ if setting.is_switch() => "false".into(),
        _ if setting.is_list() => list(&defaults),
        Some(default) => scalar(default),
        None => placeholder(setting),
    };
    text + &format!("#{key} = {value}\n")
}

/// The placeholder for a setting without a default, such as `"FILE"`. It is quoted unless the value is a number.
fn placeholder(setting: &Setting) -> String {
    let name = setting
        .arg
        .get_value_names()
        .and_then(|names| Some(names.first()?.to_string()));
    let name = name.unwrap_or_else(|| setting.name.to_ascii_uppercase());

    // clap does not tell a flag's type, but its parser's complaint about a letter does.
    let is_number = setting.refusal("x").is_some_and(|why| why == NUMBER);
    if is_number {
        name
    } else {
        format!("\"{name}\"")
    }
}

/// Wraps a text into lines of TOML comments.
fn comment(text: &str) -> String {
    let mut finished = String::new();
    let mut line = String::from("#");

    for word in text.split_whitespace() {
        if line.chars().count() + word.chars().count() >= WIDTH {
            finished += &line;
            finished.push('\n');
            line = String::from("#");
        }
        line += &format!(" {word}");
    }

    finished + &line + "\n"
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::file::entries;
    use super::*;
    use crate::cli::Cli;

    fn setting(value: &str) -> Effective {
        Effective {
            key: "otlp.endpoint".into(),
            name: "otlp-endpoint".into(),
            values: Some(vec![value.into()]),
            origin: Origin::File(3),
            is_switch: false,
            is_list: false,
            is_secret: false,
        }
    }

    #[test]
    fn nothing_secret_is_shown() {
        let one = setting("http://me:word@host:1/x@y");
        assert_eq!(
            lines(&[one], Some(Path::new("f"))),
            "otlp.endpoint = \"http://…@host:1/x@y\"  # f, line 3\n"
        );
        let several = Effective {
            is_list: true,
            ..setting("http://me:word@host")
        };
        assert!(!lines(std::slice::from_ref(&several), None).contains("word"));
        assert!(!json(&[several], None).contains("word"));
        let secret = Effective {
            is_secret: true,
            ..setting("word")
        };
        assert_eq!(
            lines(std::slice::from_ref(&secret), None),
            "otlp.endpoint = set  # the file, line 3\n"
        );
        assert!(!json(&[secret], None).contains("word"));
        let listed = Effective {
            is_list: true,
            ..setting("https://me:word@host/keys")
        };
        assert!(lines(std::slice::from_ref(&listed), None).contains("https://…@host/keys"));
        assert!(!json(&[listed], None).contains("word"));
    }

    #[test]
    fn the_example_is_a_file_with_every_setting() {
        for which in [Which::Start, Which::Dev] {
            let example = example(&Cli::command(), which);
            assert_eq!(entries(example.as_bytes()), Ok(Vec::new()));
            assert!(
                example.lines().all(|line| line.chars().count() <= WIDTH),
                "{example}"
            );
            // Without the marks it says what the server does by itself, but for numbers that somebody has to choose.
            let lines = example.lines().map(|line| {
                line.strip_prefix('#')
                    .filter(|rest| !rest.starts_with(' '))
                    .unwrap_or(line)
            });
            let given: Vec<_> = lines
                .filter(|line| !line.ends_with(|c: char| c == '…' || c.is_ascii_uppercase()))
                .collect();
            let found = entries(given.join("\n").as_bytes()).expect("is TOML");
            let definitions = Definitions::of(&Cli::command(), which);
            for entry in &found {
                let name = entry.path.join("-");
                assert!(
                    definitions
                        .find(&name)
                        .is_some_and(|setting| setting.which == which),
                    "{name}"
                );
            }
            assert!(found.len() > 20, "{example}");
        }
    }
}
