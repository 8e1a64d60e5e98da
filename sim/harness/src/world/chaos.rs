//! Notes which attempts the faults of `mainstay test` give up, so that only those may be retried early.

use std::sync::Arc;

use mainstay_api::temporal::workflowservice::v1::RespondActivityTaskFailedRequest;
use mainstay_frontend::interceptor::{Interceptor, Next, RawCall, ReplyFuture};

use crate::ledger::Ledger;

/// Stands between a node's chaos and its frontend.
#[derive(Debug)]
pub(super) struct Observer(pub(super) Arc<Ledger>);

impl Interceptor for Observer {
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture {
        if call.method == "RespondActivityTaskFailed"
            && let Ok(request) = call.request::<RespondActivityTaskFailedRequest>()
        {
            self.0.promises().given_up.insert(request.task_token);
        }
        next.forward(call)
    }
}
