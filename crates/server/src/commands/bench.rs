//! `mainstay bench`: the flags of the load generator, which is the crate `mainstay_load_generator`.

use std::sync::Arc;

use clap::{Args, Subcommand};

use crate::Failure;
use crate::client::{ClientFlags, FlagValue, LOCAL_NAMESPACE, Target};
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

/// Runs the load and prints the report. Fails if the run was not clean.
pub fn run(arguments: BenchArguments) -> Result<(), Failure> {
    let is_good = match arguments.what {
        Some(BenchCommand::Schedules(flags)) => {
            let (mut options, way) = (flags.options, place(&flags.place)?);
            options.namespace = way.namespace().to_owned();
            let measured = mainstay_load_generator::schedules::run(options, &(Arc::new(way) as _))?;
            print(&measured);
            measured.is_good()
        }
        None => {
            let (mut options, way) = (arguments.options, place(&arguments.place)?);
            options.namespace = way.namespace().to_owned();
            let report = mainstay_load_generator::run(options, &(Arc::new(way) as _))?;
            print(format_args!("{report}{}\n", report.json()));
            report.is_good()
        }
    };
    if is_good {
        Ok(())
    } else {
        Err("the run is not clean, see above".into())
    }
}

fn place(flags: &BenchPlace) -> Result<Target, Failure> {
    Target::new(&flags.client.connect, flags.namespace.typed()).map_err(|error| error.to_string())
}
