//! What `mainstay` says to somebody who types nothing else, or a command at the wrong place.

use clap::Command;

/// The commands that come first, and what they do.
pub const FIRST_WORDS: &str = "\
Mainstay runs durable workflows: code that goes on where it was when its machine stopped.

  mainstay server start-dev      starts a server to try things with; Temporal's SDKs find it by themselves
  mainstay query                 lists the workflows of a running server
  mainstay doctor                diagnoses this machine and its server, and says what to do
  mainstay --help                shows all commands
";

/// Commands of the `temporal` program that people know.
const OF_TEMPORAL: [&str; 8] = [
    "activity",
    "batch",
    "env",
    "operator",
    "schedule",
    "task-queue",
    "worker",
    "workflow",
];

/// Where the command is that somebody looks for by this word.
pub fn tip(commands: &Command, word: &str) -> Option<String> {
    let inner = commands.get_subcommands().flat_map(|outer| {
        let found = outer
            .get_subcommands()
            .filter(move |inner| inner.get_name() == word);
        found.map(move |inner| format!("`mainstay {} {}`", outer.get_name(), inner.get_name()))
    });
    let found: Vec<String> = inner.collect();
    if OF_TEMPORAL.contains(&word) {
        return Some(format!(
            "  tip: `temporal {word}` does that; Temporal's command line works with this server"
        ));
    }
    (!found.is_empty()).then(|| format!("  tip: there is {}", found.join(" and ")))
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
