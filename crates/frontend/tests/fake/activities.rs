//! A node without standalone activities or permits.

use std::time::Duration;

use mainstay_api::peer::{ActivityRead, PermitUsage, ReadActivity};
use mainstay_engine::Error;
use mainstay_node::service::{ActivityService, Namespace};

use super::Fake;

impl ActivityService for Fake {
    async fn read_activity(&self, _: ReadActivity, _: Duration) -> Result<ActivityRead, Error> {
        Err(Error::not_found("activity not found"))
    }

    async fn permit_usage(&self, _: Namespace, _: String) -> Result<PermitUsage, Error> {
        Ok(PermitUsage::default())
    }

    async fn put_namespace_into_shards(&self, _: Namespace) -> Result<(), Error> {
        Ok(())
    }
}
