//! What the calls of standalone activities and of standalone Nexus operations share.

use std::time::Duration;

use bytes::Bytes;
use mainstay_api::record::VisibilityRecord;
use mainstay_base::EntityKind;
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::Frontend;
use super::visibility::page_size;
use crate::status::CallResult;

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Reads a run, as a long poll if there is a `wait`. The result is empty if the time is up or the server shuts down first.
    pub(super) async fn standalone_read<T: Default, F: Future<Output = Result<T, Error>>>(
        &self,
        wait: Option<Duration>,
        read: impl FnOnce(Duration) -> F,
    ) -> CallResult<T> {
        let Some(wait) = wait else {
            return Ok(read(Duration::ZERO).await?);
        };

        match self.closing.unless(read(wait)).await {
            Some(result) => Ok(result?),
            None => Ok(T::default()),
        }
    }

    /// The rows of a page, with search attributes as clients see them, and the token of the next page.
    pub(super) async fn standalone_page(
        &self,
        kind: EntityKind,
        namespace: Namespace,
        filter: String,
        size: i32,
        token: Bytes,
    ) -> CallResult<(Vec<VisibilityRecord>, Bytes)> {
        let page = self
            .service
            .list_rows(kind, namespace, filter, page_size(size), token.into())
            .await?;

        let mut rows: Vec<_> = page.rows.into_iter().filter_map(|read| read.row).collect();
        for row in &mut rows {
            row.search_attributes = row.search_attributes.take().map(mainstay_visibility::shown);
        }
        Ok((rows, page.token))
    }
}
