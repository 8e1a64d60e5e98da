//! What single layers cost, without the layers above them. The whole server is measured by `mainstay bench`.
//!
//! ```text
//! cargo xtask bench [--smoke]                    builds it and runs three of them, then load on a server
//! target/release/mainstay-benches consensus      one alone
//! ```

mod apply;
mod consensus;
mod conversation;
mod lists;
mod transitions;

use std::process::ExitCode;

/// As in the server.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Measurement = fn() -> Result<(), Box<dyn std::error::Error>>;

const MEASUREMENTS: [(&str, Measurement); 4] = [
    ("transitions", transitions::run),
    ("apply", apply::run),
    ("lists", lists::run),
    ("consensus", consensus::run),
];

fn main() -> ExitCode {
    let name = std::env::args().nth(1).unwrap_or_default();
    let Some((_, run)) = MEASUREMENTS.iter().find(|(known, _)| *known == name) else {
        let names = MEASUREMENTS.map(|(name, _)| name).join(" | ");
        eprintln!("usage: mainstay-benches {names} [--smoke]");
        return ExitCode::from(2);
    };
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("mainstay-benches: {error}");
            ExitCode::FAILURE
        }
    }
}
