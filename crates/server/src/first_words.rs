//! Help for new users: what `mainstay` prints without arguments, and for a subcommand in the wrong place.

use clap::Command;

/// The text for `mainstay` without arguments: the commands that a new user needs first.
pub const FIRST_WORDS: &str = "\
Mainstay runs durable workflows: code that goes on where it was when its machine stopped.

  mainstay server start-dev      starts a server to try things with; Temporal's SDKs find it by themselves
  mainstay query                 lists the workflows of a running server
  mainstay doctor                diagnoses this machine and its server, and says what to do
  mainstay --help                shows all commands
";

/// Commands of the `temporal` CLI that users may try here.
const TEMPORAL_COMMANDS: [&str; 8] = [
    "activity",
    "batch",
    "env",
    "operator",
    "schedule",
    "task-queue",
    "worker",
    "workflow",
];

/// A tip on where to find the unknown subcommand `word`: in the `temporal` CLI, or below another command.
pub fn tip(commands: &Command, word: &str) -> Option<String> {
    if TEMPORAL_COMMANDS.contains(&word) {
        return Some(format!(
            "  tip: `temporal {word}` does that; Temporal's command line works with this server"
        ));
    }

    let mut candidates = Vec::new();
    for parent in commands.get_subcommands() {
        if parent
            .get_subcommands()
            .any(|inner| inner.get_name() == word)
        {
            candidates.push(format!("`mainstay {} {}`", parent.get_name(), word));
        }
    }

    if candidates.is_empty() {
        return None;
    }
    Some(format!("  tip: there is {}", candidates.join(" and ")))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn a_command_at_the_wrong_place_is_found() {
        let tip = |word| tip(&Cli::command(), word).unwrap_or_default();
        assert_eq!(
            tip("start-dev"),
            "  tip: there is `mainstay server start-dev`"
        );
        assert!(tip("workflow").contains("`temporal workflow`"));
        assert_eq!(tip("nonsense"), "");
    }

    #[test]
    fn the_first_words_are_commands() {
        let lines = FIRST_WORDS
            .lines()
            .filter_map(|line| line.strip_prefix("  mainstay "));
        for line in lines {
            let words: Vec<&str> = line
                .split("  ")
                .next()
                .unwrap_or_default()
                .split(' ')
                .collect();
            let found = words
                .iter()
                .try_fold(Cli::command(), |at, word| at.find_subcommand(word).cloned());
            assert!(words == ["--help"] || found.is_some(), "{line}");
        }
    }
}
