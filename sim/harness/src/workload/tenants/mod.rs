//! Tenants: workloads in namespaces of their own, each with its own clients, workers and checks.

use std::net::SocketAddr;
use std::time::Duration;

use mainstay_base::Prng;

/// One such workload.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Tenant {}

impl Tenant {
    /// The tenants of a run whose work begins within `span`.
    pub fn draw(_prng: &mut Prng, _span: Duration) -> Vec<Self> {
        Vec::new()
    }

    /// Does its work and checks the results.
    pub async fn work(self, _addresses: Vec<SocketAddr>) {
        match self {}
    }
}
