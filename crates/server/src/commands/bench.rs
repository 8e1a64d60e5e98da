//! `mainstay bench`: the flags of the load generator, which is the crate `mainstay_load_generator`.

use std::sync::Arc;

use clap::{Args, Subcommand};

use crate::client::{ClientError, ClientFlags, FlagValue, LOCAL_NAMESPACE, Target};
use crate::output::print;

/// Workflows in a closed loop, or something else.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct BenchArguments {
    #[command(subcommand)]
    pub what: Option<BenchCommand>,
    #[command(flatten)]
    pub options: mainstay_load_generator::Options,
    #[command(flatten)]
    pub place: BenchPlace,
}

/// Where the load goes.
#[derive(Debug, Args)]
#[command(mut_arg("address", |address| address.value_name("ADDRESS")))]
pub struct BenchPlace {
    /// The namespace to work in; it must exist.
    #[arg(long, short = 'n', default_value = LOCAL_NAMESPACE)]
    pub namespace: FlagValue,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of `bench schedules`.
#[derive(Debug, Args)]
pub struct BenchSchedules {
    #[command(flatten)]
    pub options: mainstay_load_generator::schedules::ScheduleOptions,
    #[command(flatten)]
    pub place: BenchPlace,
}

/// What else can be measured.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Creates many schedules, and measures their creation, their idle cost, and a minute in which many of them fire.
    Schedules(Box<BenchSchedules>),
}

/// Why a benchmark has failed.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The load generator could not run.
    #[error("{reason}")]
    Generator { reason: String },
    #[error("the run is not clean, see above")]
    NotClean,
}

/// Runs the load and prints the report. Fails if the run was not clean.
pub fn run(arguments: BenchArguments) -> Result<(), BenchError> {
    let is_clean = match arguments.what {
        Some(BenchCommand::Schedules(flags)) => {
            let target = flags.place.target()?;
            let mut options = flags.options;
            options.namespace = target.namespace().to_owned();

            let report = mainstay_load_generator::schedules::run(options, &(Arc::new(target) as _))
                .map_err(|reason| BenchError::Generator { reason })?;
            print(&report);
            report.is_good()
        }
        None => {
            let target = arguments.place.target()?;
            let mut options = arguments.options;
            options.namespace = target.namespace().to_owned();

            let report = mainstay_load_generator::run(options, &(Arc::new(target) as _))
                .map_err(|reason| BenchError::Generator { reason })?;
            print(format_args!("{report}{}\n", report.json()));
            report.is_good()
        }
    };

    if !is_clean {
        return Err(BenchError::NotClean);
    }
    Ok(())
}

impl BenchPlace {
    fn target(&self) -> Result<Target, ClientError> {
        Target::new(&self.client.connect, self.namespace.typed())
    }
}
