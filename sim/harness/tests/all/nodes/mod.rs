//! Tests of `mainstay-node` that mostly wait, or assert how long something takes. In simulated time they cost little, and a
//! busy machine cannot fail them.

#[path = "../../../../../crates/node/tests/common/cluster.rs"]
#[allow(dead_code, reason = "the tests on the other runtime use the rest")]
mod cluster;
#[path = "../../../../../crates/node/tests/common/faulty.rs"]
#[allow(dead_code, reason = "the tests on the other runtime use the rest")]
mod faulty;
mod host;

mod access;
mod autoscaler;
mod backups;
mod departures;
mod deployments;
mod failover;
mod leader_cache;
mod namespaces;
mod overtaking;
mod queries;
mod recovery;
mod shutdown;
mod splits;
mod update_with_start;
