//! The flags that every command takes.

use clap::Args;

use crate::telemetry::LogFlags;

/// Flags that stand before or after the command.
#[derive(Debug, Args)]
pub struct Global {
    #[command(flatten)]
    pub log: LogFlags,
    #[command(flatten)]
    pub ignored: IgnoredGlobal,
}

/// Flags that the `temporal` CLI takes everywhere and that say nothing about a server.
#[derive(Debug, Args)]
pub struct IgnoredGlobal {
    #[arg(long, global = true, hide = true)]
    pub color: Option<String>,
    #[arg(long, global = true, hide = true)]
    pub env: Option<String>,
    #[arg(long, global = true, hide = true)]
    pub env_file: Option<String>,
    #[arg(long, short = 'o', global = true, hide = true)]
    pub output: Option<String>,
    #[arg(long, global = true, hide = true)]
    pub time_format: Option<String>,
}
