//! Generates `docs/using/cli.md` from the definitions that `--help` prints, and fails when the page is stale.

use std::fs;
use std::path::Path;

use clap::builder::StyledStr;
use clap::{Arg, Args, Command, CommandFactory};

use crate::cli::Cli;
use crate::client::ClientFlags;

const REWRITE: &str = "MAINSTAY_WRITE=1 cargo xtask cargo test -p mainstay-server cli_reference";
/// The help heading of the flags that all client commands share.
const CONNECTION: &str = "Connection";

const INTRODUCTION: &str = "\
Every command of `mainstay` with its flags, as `--help` prints them. Each flag of the two start commands can also be set in
the configuration file or the environment: see [settings](settings.md). To start, signal or describe workflows, use
Temporal's `temporal` CLI or an SDK.

A command exits with 0 on success, 1 on an error that a line on stderr explains, and 2 on wrong usage, unless its
description says otherwise.
";

/// The whole reference as Markdown: an index of the commands, the shared flags, and a section for each command.
fn page() -> String {
    let mut cli = Cli::command().disable_help_subcommand(true);
    cli.build();
    let commands = runnable(&cli);
    let mut page = format!(
        "# CLI reference\n\n<!-- Generated. To rewrite it: {REWRITE} -->\n\n{INTRODUCTION}"
    );
    page += "\n## Commands\n\n| command | what it does |\n|---|---|\n";
    for command in &commands {
        let (name, about) = (name(command), prose(command.get_about()));
        let first_sentence = about
            .split_inclusive(". ")
            .next()
            .unwrap_or_default()
            .trim_end();
        page += &format!(
            "| [`{name}`](#{}) | {first_sentence} |\n",
            name.replace(' ', "-")
        );
    }
    page += "\n## Global flags\n\nEvery command takes these, and `--help` and `--version`.\n";
    page += &table(cli.get_arguments().filter(|flag| flag.is_global_set()));
    page += "\n## Connection flags\n\nCommands that call a running server take these: see [connecting](connecting.md).\n";
    let mut client = ClientFlags::augment_args(Command::new("client"));
    client.build();
    page += &table(client.get_arguments());
    commands
        .into_iter()
        .fold(page, |page, command| page + &section(command))
}

/// The commands that do something themselves, in the order of the help.
fn runnable(parent: &Command) -> Vec<&Command> {
    let shown = parent
        .get_subcommands()
        .filter(|command| !command.is_hide_set());
    let with_inner = |command| {
        let own = Some(command).filter(|command: &&Command| !command.is_subcommand_required_set());
        own.into_iter().chain(runnable(command))
    };
    shown.flat_map(with_inner).collect()
}

fn name(command: &Command) -> &str {
    command.get_bin_name().expect("the command is built")
}

/// A command's section of the reference: its description, its usage, and a table of its own flags.
fn section(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage
        .trim_start_matches("Usage:")
        .lines()
        .map(str::trim)
        .collect();
    let about = prose(command.get_long_about().or(command.get_about()));
    let mut text = format!(
        "\n## {}\n\n{about}\n\n```text\n{}\n```\n",
        name(command),
        usage.join("\n")
    );
    // A connection flag is recognized by its id too, since its heading also covers the flags that a command defines
    // later.
    let client = ClientFlags::augment_args(Command::new("client"));
    let is_shared = |flag: &&Arg| {
        flag.get_help_heading() == Some(CONNECTION)
            && client
                .get_arguments()
                .any(|other| other.get_id() == flag.get_id())
    };
    let (shared, own): (Vec<_>, Vec<_>) = command
        .get_arguments()
        .filter(|flag| !flag.is_global_set())
        .partition(is_shared);
    text += &table(own.into_iter());
    if !shared.is_empty() {
        text += "\nAlso takes the [connection flags](#connection-flags).\n";
    }
    if let Some(after) = command.get_after_help() {
        text += &format!("\n```text\n{after}\n```\n");
    }
    text
}

/// Empty if no flag is shown.
fn table<'a>(flags: impl Iterator<Item = &'a Arg>) -> String {
    let shown = flags.filter(|flag| {
        !flag.is_hide_set() && !matches!(flag.get_id().as_str(), "help" | "version")
    });
    let rows: String = shown.map(row).collect();
    if rows.is_empty() {
        rows
    } else {
        format!("\n| flag | meaning |\n|---|---|\n{rows}")
    }
}

/// A flag's row in a Markdown table: its spelling, and its help with the possible values and the default.
fn row(flag: &Arg) -> String {
    let short = flag
        .get_short()
        .map(|short| format!("-{short}, "))
        .unwrap_or_default();
    let mut meaning = prose(flag.get_long_help().or(flag.get_help()));
    if flag.get_action().takes_values() {
        let values = flag.get_possible_values();
        let names: Vec<String> = values
            .iter()
            .map(|value| format!("`{}`", value.get_name()))
            .collect();
        if values.iter().any(|value| value.get_help().is_some()) {
            meaning.extend(
                names
                    .iter()
                    .zip(&values)
                    .map(|(name, value)| format!(" {name}: {}", prose(value.get_help()))),
            );
        } else if !names.is_empty() {
            meaning += &format!(" One of {}.", names.join(", "));
        }
        let default = flag
            .get_default_values()
            .first()
            .filter(|_| !flag.is_hide_default_value_set());
        if let Some(default) = default.filter(|default| !default.is_empty()) {
            meaning += &format!(" Default: `{}`.", default.to_string_lossy());
        }
    }
    format!(
        "| `{short}{}` | {} |\n",
        flag.to_string().replace('|', "\\|"),
        meaning.replace('|', "\\|")
    )
}

/// A help text as Markdown, with the full stop that clap removes.
fn prose(help: Option<&StyledStr>) -> String {
    let text = help
        .expect("every command and flag that is shown has a help text")
        .to_string();
    format!("{}.", text.trim_end_matches('.').replace('*', "\\*"))
}

#[test]
fn the_page_is_current() {
    // Read when the test runs: a build may be kept while its checkout moves.
    let folder = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is");
    let path = Path::new(&folder).join("../../../docs/using/cli.md");
    if std::env::var_os("MAINSTAY_WRITE").is_some() {
        fs::write(&path, page()).expect("the page can be written");
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|known| known == page()),
        "docs/using/cli.md is stale: {REWRITE}"
    );
}
