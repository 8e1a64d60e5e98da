//! `auth hash`: hashes an API key, so that a server's configuration need not hold the key itself.

use std::io::{self, IsTerminal, Read};

use clap::Args;
use mainstay_access::ApiKey;
use mainstay_base::text::hex;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use serde_json::json;

use super::{AuthCommandError, say};
use crate::output::tell;

/// Longer input is not a key.
const INPUT_MAX_BYTES: u64 = 4_096;

/// Flags of `auth hash`.
#[derive(Debug, Args)]
pub struct Hash {
    /// Generates a new key instead of reading one, and prints it on stderr.
    #[arg(long)]
    pub new: bool,
}

/// Prints the hash of an API key that it reads, or with `--new` of one that it generates. In text output a new key goes
/// to stderr, so that stdout has only the hash.
pub fn run(flags: &Hash, is_json: bool) -> Result<(), AuthCommandError> {
    let key = if flags.new {
        ApiKey::new([
            TokioRuntime::random(),
            TokioRuntime::random(),
            TokioRuntime::random(),
        ])
    } else {
        read_key()?
    };
    let hash = hex(&key.hash());

    match (is_json, flags.new) {
        (true, true) => say(json!({ "hash": hash, "key": key.reveal() }).to_string()),
        (true, false) => say(json!({ "hash": hash }).to_string()),
        (false, true) => {
            tell(format_args!(
                "{}\nThis key is shown only now; the server gets its hash:",
                key.reveal()
            ));
            say(&hash);
        }
        (false, false) => say(&hash),
    }
    Ok(())
}

/// Reads an API key from stdin.
fn read_key() -> Result<ApiKey, AuthCommandError> {
    if io::stdin().is_terminal() {
        tell("paste the key, then press Enter and Ctrl-D; --new makes one:");
    }

    let mut text = String::new();
    io::stdin()
        .lock()
        .take(INPUT_MAX_BYTES)
        .read_to_string(&mut text)
        .map_err(AuthCommandError::ReadStdin)?;
    ApiKey::parse(text.trim()).map_err(|problem| AuthCommandError::MalformedKey { problem })
}
