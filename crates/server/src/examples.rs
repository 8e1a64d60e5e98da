//! The example at the end of each command's `--help`.

use clap::{Command, CommandFactory};

use crate::cli::Cli;

/// A command's example is the first line that begins with the command's words.
const EXAMPLES: &str = include_str!("examples.txt");

/// The definition of the command line, with an example in the help of each command.
pub fn documented_cli() -> Command {
    Cli::command().mut_subcommands(|command| with_examples(command, ""))
}

/// Adds the examples to a command and its subcommands. `parents` are the words before it, each followed by a space.
fn with_examples(command: Command, parents: &str) -> Command {
    let words = format!("{parents}{} ", command.get_name());
    let example = EXAMPLES
        .lines()
        .find(|line| line.starts_with(&words) || *line == words.trim_end());

    let command = match example {
        Some(line) => command.after_help(format!("Example:\n  mainstay {line}")),
        None => command,
    };
    command.mut_subcommands(|inner| with_examples(inner, &words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_parse() {
        let parsed = EXAMPLES
            .lines()
            .map(|line| Cli::command().try_get_matches_from(format!("mainstay {line}").split(' ')));
        let errors: String = parsed
            .filter_map(Result::err)
            .map(|error| error.to_string())
            .collect();
        assert_eq!(errors, "");
    }

    #[test]
    fn examples_cover_every_command() {
        let cli = documented_cli();
        let mut left: Vec<&Command> = cli.get_subcommands().collect();
        while let Some(command) = left.pop() {
            assert!(
                command.is_hide_set() || command.get_after_help().is_some(),
                "{}",
                command.get_name()
            );
            left.extend(command.get_subcommands());
        }
    }
}
