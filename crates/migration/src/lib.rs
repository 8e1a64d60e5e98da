//! Moves a namespace from a Temporal or Mainstay cluster, the *source*, to a Mainstay cluster, the *target*. It is a client of both.
//!
//! Its state is in the target's namespace, and in the reasons with which it pauses the source's task
//! queues and schedules, so every step can be killed and repeated. Its memory does not grow with the
//! number of runs. Read `steps` first. (Design: docs/internals/migration.md.)

mod activities;
mod damage;
mod deployments;
mod endpoints;
mod estimate;
mod filter_rules;
mod finish;
mod host;
mod last_results;
mod late_requests;
mod leftovers;
mod list_lag;
mod methods;
mod missed;
mod passes;
mod queues;
mod report;
mod roster;
mod run_checks;
mod runs;
mod schedules;
mod server;
mod settings;
mod state;
mod steps;
mod target_limits;
mod terminated;

pub use host::{Error, Host, Progress, Side};
pub use mainstay_api::record::migration_record::Phase;
pub use report::{Finding, Findings, Report};
pub use state::{Migration, Options};

type Result<T> = std::result::Result<T, Error>;
