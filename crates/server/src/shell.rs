//! `mainstay completion` and `mainstay man`: generates completion scripts and man pages from the command line's
//! definition.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;

/// The manual pages could not be written.
#[derive(Debug, thiserror::Error)]
#[error("the pages cannot be written to {directory}: {source}")]
pub struct ManError {
    directory: PathBuf,
    source: std::io::Error,
}

/// Flags of `completion`.
#[derive(Debug, Args)]
#[command(after_help = "Where shells look for it:
  bash  mainstay completion bash > ~/.local/share/bash-completion/completions/mainstay
  zsh   mainstay completion zsh > DIRECTORY/_mainstay, with a directory that $fpath names
  fish  mainstay completion fish > ~/.config/fish/completions/mainstay.fish")]
pub struct CompletionFlags {
    /// The shell.
    pub shell: Shell,
}

/// Flags of `man`.
#[derive(Debug, Args)]
pub struct ManFlags {
    /// Where to write them; created if it does not exist. `man` finds them in DIRECTORY/man1 with `man -M DIRECTORY
    /// mainstay`.
    #[arg(value_name = "DIRECTORY")]
    pub directory: PathBuf,
}

/// Prints the completion script for a shell.
pub fn completion(mut cli: Command, flags: &CompletionFlags) {
    let mut script = Vec::new();
    clap_complete::generate(flags.shell, &mut cli, "mainstay", &mut script);

    // The reader may have closed the pipe, as `head` does.
    drop(std::io::stdout().write_all(&script));
}

/// Writes a man page for each command.
pub fn man(cli: Command, flags: &ManFlags) -> Result<(), ManError> {
    let directory: &Path = &flags.directory;
    let written =
        std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(cli, directory));
    written.map_err(|source| ManError {
        directory: directory.into(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_has_its_page() {
        let parent = tempfile::tempdir().expect("a directory");
        let directory = parent.path().join("share/man1");
        man(
            Cli::command(),
            &ManFlags {
                directory: directory.clone(),
            },
        )
        .expect("writes");
        let page = |name: &str| std::fs::read_to_string(directory.join(name)).expect(name);
        assert!(page("mainstay.1").contains("mainstay\\-server(1)"));
        assert!(page("mainstay-server-start.1").contains("data\\-dir"));
        let file = directory.join("mainstay.1");
        let sentence = man(Cli::command(), &ManFlags { directory: file })
            .expect_err("a file")
            .to_string();
        assert!(sentence.contains("mainstay.1: "), "{sentence}");
    }
}
