//! Asks the operator before `data repair` or `workflow repair` changes anything.

use std::io::{self, BufRead, IsTerminal};

use crate::output::tell;

/// Why a command may not go on.
#[derive(Debug, thiserror::Error)]
pub enum ConfirmationError {
    #[error("there is no terminal to confirm on; add --yes if this is what you want")]
    NoTerminal,
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("nothing was changed")]
    Declined,
}

/// Succeeds only if the operator types `yes` on a terminal.
pub fn confirm() -> Result<(), ConfirmationError> {
    if !io::stdin().is_terminal() {
        return Err(ConfirmationError::NoTerminal);
    }

    tell("Go on? Type yes:");
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;

    if answer.trim() != "yes" {
        return Err(ConfirmationError::Declined);
    }
    Ok(())
}
