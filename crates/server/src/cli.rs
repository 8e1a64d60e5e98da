//! The root of the command line. Each command defines its own flags; no module imports this one.

use clap::{Parser, Subcommand};

use crate::commands::archival::ArchivalCommand;
use crate::commands::auth::AuthCommand;
use crate::commands::auth::link::UiCommand;
use crate::commands::backup::BackupCommand;
use crate::commands::bench::BenchArguments;
use crate::commands::certs::CertsCommand;
use crate::commands::cluster::flags::ClusterCommand;
use crate::commands::data::DataCommand;
use crate::commands::doctor::DoctorFlags;
use crate::commands::health::HealthFlags;
use crate::commands::migrate::MigrateFlags;
use crate::commands::namespace::NamespaceCommand;
use crate::commands::nexus::NexusCommand;
use crate::commands::query::QueryFlags;
use crate::commands::replay::ReplayFlags;
use crate::commands::standby::StandbyCommand;
use crate::commands::task_queue::TaskQueueCommand;
use crate::commands::test::TestFlags;
use crate::commands::view::ViewFlags;
use crate::commands::workflow::WorkflowCommand;
use crate::config::ConfigCommand;
use crate::global_flags::Global;
use crate::serve::flags::ServerCommand;
use crate::shell::{CompletionFlags, ManFlags};

/// A durable-execution server that speaks Temporal's API.
#[derive(Debug, Parser)]
#[command(
    name = "mainstay",
    version,
    propagate_version = true,
    infer_subcommands = false
)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs a server.
    Server {
        #[command(subcommand)]
        command: ServerCommand,
    },
    /// Runs a local cluster, shows a cluster's status, and manages its nodes, shards and upgrades.
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Creates, verifies and restores backups, including continuous backup for point-in-time recovery.
    Backup {
        #[command(subcommand)]
        command: BackupCommand,
    },
    /// Runs a warm standby at another site, and promotes it for a failover or a switchover.
    Standby {
        #[command(subcommand)]
        command: StandbyCommand,
    },
    /// Keeps the histories of closed workflows in an object store beyond their retention, and reads them.
    Archival {
        #[command(subcommand)]
        command: ArchivalCommand,
    },
    /// Manages authentication and authorization: API keys, roles (RBAC) and web sessions.
    Auth {
        #[command(subcommand)]
        command: AuthCommand,
    },
    /// Logs in to the web interface.
    Ui {
        #[command(subcommand)]
        command: UiCommand,
    },
    /// Creates and inspects the CAs and certificates for TLS and mTLS.
    Certs {
        #[command(subcommand)]
        command: CertsCommand,
    },
    /// Validates and shows the configuration.
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Checks, inspects and repairs the data directory of a stopped node.
    Data {
        #[command(subcommand)]
        command: DataCommand,
    },
    /// Forks a workflow, imports a lost one from a backup, repairs lost messages, or resumes a workflow that was set aside.
    Workflow {
        #[command(subcommand)]
        command: WorkflowCommand,
    },
    /// Imports a lost namespace, or what is missing of it, from a backup.
    Namespace {
        #[command(subcommand)]
        command: NamespaceCommand,
    },
    /// Moves a namespace here from a running Temporal or Mainstay, with its open workflows. Exits with 1 if something
    /// blocks that.
    Migrate(Box<MigrateFlags>),
    /// Restricts who may call a Nexus endpoint.
    Nexus {
        #[command(subcommand)]
        command: NexusCommand,
    },
    /// Limits how many activities of a task queue run at once, and pauses it.
    TaskQueue {
        #[command(subcommand)]
        command: TaskQueueCommand,
    },
    /// Checks whether a server is serving. Exits with 1 if it is not.
    Health(HealthFlags),
    /// Lists, counts, groups or exports the workflows of a running server that match a filter. Exits with 2 for an
    /// invalid filter, 3 if no server responds, 4 if not authorized, 5 for an unknown namespace, and 124 on a timeout.
    Query(QueryFlags),
    /// Runs your tests under the faults that production may cause, and shrinks a failure to the fewest faults. Exits
    /// with 1 if it finds one, 2 for wrong use, 4 if the tests hang without faults, and 130 if it is interrupted.
    Test(TestFlags),
    /// Checks a worker's code against the histories of a server or of files, before it is deployed. Exits with 1 if one
    /// does not replay, 2 if nothing could be checked, 4 if the worker hangs, and 130 if it is interrupted.
    Replay(ReplayFlags),
    /// Opens a report of `mainstay test`, or a history file, in the web UI. It needs no server.
    View(ViewFlags),
    /// Generates load on a running server and reports throughput, latency and CPU cost.
    Bench(BenchArguments),
    /// Diagnoses this machine and its server, and says what to do. Exits with 1 if there is something to do.
    Doctor(DoctorFlags),
    /// Prints a shell completion script.
    Completion(CompletionFlags),
    /// Writes man pages, one for each command.
    Man(ManFlags),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::flags::StartDev;
    use crate::telemetry::{LogFormat, LogLevel};
    use clap::CommandFactory;

    fn dev(flags: &str) -> (Global, StartDev) {
        let cli = Cli::try_parse_from(flags.split(' ')).expect("parses");
        let Command::Server {
            command: ServerCommand::StartDev(dev),
        } = cli.command
        else {
            panic!("start-dev")
        };
        (cli.global, *dev)
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn what_sdks_pass_is_accepted() {
        let (global, dev) = dev(
            "mainstay server start-dev --port 7 --namespace n --ip 127.0.0.1 --log-format pretty \
            --log-level warn --dynamic-config-value frontend.enableServerVersionCheck=false \
            --dynamic-config-value frontend.enableUpdateWorkflowExecution=true --db-filename F --ui-port 8 \
            --search-attribute A=Keyword",
        );
        assert_eq!(
            (global.log.log_level, global.log.log_format),
            (Some(LogLevel::Warn), LogFormat::Pretty)
        );
        assert_eq!(
            (dev.port, dev.declared.namespace, dev.ip.as_str()),
            (7, vec!["n".to_owned()], "127.0.0.1")
        );
        assert_eq!(dev.dynamic_config_value.len(), 2);
        assert_eq!(dev.ui.ui_port, Some(8));
    }

    #[test]
    fn what_people_type_is_accepted() {
        let (_, dev) = dev(
            "mainstay --log-level DEBUG server start-dev -f d -n a -n b -p 1 --http-port 2 --metrics-port 3 \
            --headless --ui-ip h --ui-public-path p --ui-asset-path p --ui-codec-endpoint e --ui-disable-news-fetch \
            --sqlite-pragma a=b --log-config --color never",
        );
        assert_eq!(
            (dev.declared.namespace.len(), dev.headless, dev.log_config),
            (2, true, true)
        );
        assert_eq!(dev.http.http_port, Some(2));
        assert_eq!(dev.ignored.given(), ["--sqlite-pragma"]);
    }
}
