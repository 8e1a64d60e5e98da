//! Tells the live page of a run when the run or its findings have changed.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{Finding, Subject, examined_children};
use crate::context::RequestContext;
use crate::pages::workflow::RunRef;
use crate::{Ui, live};

/// Findings cost several calls, so they are renewed less often than the run's description.
const FINDINGS_INTERVAL: Duration = Duration::from_secs(3);
/// Each examined child lengthens that interval, so that a parent's page costs the cluster no more calls a second.
const INTERVAL_PER_CHILD: Duration = Duration::from_secs(1);

/// The state of the event stream of one open page.
pub struct Watch {
    ui: Arc<Ui>,
    context: RequestContext,
    run_ref: RunRef,
    latest: Mutex<Option<Examination>>,
}

struct Examination {
    ended: Instant,
    findings: Vec<Finding>,
}

impl Watch {
    pub fn new(ui: Arc<Ui>, context: RequestContext, run_ref: RunRef) -> Self {
        Self {
            ui,
            context,
            run_ref,
            latest: Mutex::new(None),
        }
    }

    /// The fingerprint of a page that shows this description and these findings.
    pub fn fingerprint(
        described: &DescribeWorkflowExecutionResponse,
        findings: &[Finding],
    ) -> live::Fingerprint {
        let mut hasher = DefaultHasher::new();
        live::fingerprint(described)?.hash(&mut hasher);
        for finding in findings {
            finding.what.0.hash(&mut hasher);
        }
        Some(hasher.finish())
    }

    /// The fingerprint that the page would have now.
    pub async fn poll(&self) -> live::Fingerprint {
        let described = self.run_ref.describe(&self.ui).await.ok()?;

        let children = examined_children(&described).len() as u32;
        let interval = FINDINGS_INTERVAL + INTERVAL_PER_CHILD * children;

        let mut latest = self.latest.lock().await;
        let is_due = latest
            .as_ref()
            .is_none_or(|examination| examination.ended.elapsed() >= interval);
        if is_due {
            let subject = Subject {
                ui: &self.ui,
                context: &self.context,
                run_ref: &self.run_ref,
                described: &described,
                is_shown: false,
            };
            let findings = subject.findings().await;
            *latest = Some(Examination {
                ended: Instant::now(),
                findings,
            });
        }
        Self::fingerprint(&described, &latest.as_ref()?.findings)
    }
}
