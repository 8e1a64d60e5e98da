//! The cluster: its members, where replicas are, who leads, and what operators see and change.

pub(crate) mod alarms;
pub(crate) mod autoscaler;
pub(crate) mod catch_up;
pub(crate) mod check;
pub(crate) mod clock_check;
mod departures;
pub(crate) mod forming;
pub(crate) mod gauges;
pub(crate) mod hung_applies;
pub(crate) mod joining;
pub(crate) mod local_replicas;
pub(crate) mod member_keys;
pub(crate) mod member_requests;
pub(crate) mod members;
pub(crate) mod readiness;
pub(crate) mod replica_check;
pub(crate) mod replica_planner;
pub(crate) mod replica_reconciler;
pub(crate) mod set_aside;
pub(crate) mod splits;
pub(crate) mod status;
pub(crate) mod upgrade;
pub(crate) mod usable;
pub(crate) mod watchdog;
