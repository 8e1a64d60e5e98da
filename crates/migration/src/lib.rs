//! Moves a namespace from a Temporal or Mainstay cluster, the *source*, to a Mainstay cluster, the *target*. It is a client of both.
//!
//! Its state is in the target's namespace, and in the reasons with which it pauses the source's task
//! queues and schedules, so every step can be killed and repeated. Its memory does not grow with the
//! number of runs. Read `steps` first. (Design: docs/internals/migration.md.)
//!
//! [`Departure`] is the way back, from Mainstay to Temporal.
//!
//! [`restore`] brings a namespace back from a backup, with the same client and requests.

mod activities;
mod activity_callbacks;
mod backfill;
mod close_rules;
mod damage;
mod departure;
mod deployments;
mod dialects;
mod endpoints;
mod estimate;
mod examine;
mod fence_rate;
mod filter_rules;
mod finish;
mod host;
mod lag_watch;
mod last_results;
mod late_requests;
mod leftovers;
mod list_lag;
mod lost_children;
mod methods;
mod missed;
mod old_descriptions;
mod passes;
mod probes;
mod queues;
mod raw_history;
mod report;
mod requests;
pub mod restore;
mod roster;
mod run_checks;
mod runs;
mod scheduler_callbacks;
mod schedules;
mod server;
mod settings;
mod shared_fields;
mod source_clock;
mod state;
mod steps;
mod switches;
mod takeover;
mod target_limits;
pub mod temporal_admin;
mod terminated;
mod tries;
mod version;

pub use departure::{Departure, DepartureOptions, DepartureReport};
pub use host::{Error, Host, Progress, Side};
pub use mainstay_api::record::migration_record::Phase;
pub use report::{Finding, Findings, Report};
pub use state::{Migration, Options};

type Result<T> = std::result::Result<T, Error>;
