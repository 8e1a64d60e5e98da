//! Measures how long the server takes to deliver pages of the web interface, without a browser's rendering. Each request
//! is repeated sequentially.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::StatusCode;
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;

use crate::Options;
use crate::reach::Reach;

/// Each page is requested this often, unless [`TIME_PER_PAGE_MAX`] runs out first.
const REPETITIONS: usize = 50;
const TIME_PER_PAGE_MAX: Duration = Duration::from_secs(10);

/// The measurements of one page.
#[derive(Debug)]
struct PageTimings {
    path: String,
    bytes: usize,
    /// In ascending order.
    latencies: Vec<Duration>,
}

/// The latencies of the web interface's pages.
#[derive(Debug, Default)]
pub struct Pages(Vec<PageTimings>);

/// Measures a fixed set of pages of the web interface at `address`, over one connection.
pub(crate) async fn measure(
    reach: &Arc<dyn Reach>,
    address: &str,
    options: &Options,
) -> Result<Pages, String> {
    let namespace = format!("/namespaces/{}", options.namespace);
    let workflow_type = crate::load::workflow_type(options, 0);
    let paths = [
        "/namespaces".to_string(),
        "/cluster".to_string(),
        format!("{namespace}/workflows"),
        format!(
            "{namespace}/workflows?query=WorkflowType%3D%27{workflow_type}%27%20AND%20ExecutionStatus%3D%27Completed%27"
        ),
        format!("{namespace}/workflows?query=ExecutionStatus%3D%27Running%27"),
        format!("{namespace}/workflows?query=TaskQueue%3D%27none%27"),
        format!("{namespace}/counts"),
        format!("{namespace}/schedules"),
        format!("{namespace}/batches"),
        format!("{namespace}/task-queues"),
    ];

    let stream = reach.open(address).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| error.to_string())?;
    let connection_task = tokio::spawn(connection);

    let mut timings = Vec::new();
    for path in paths {
        timings.push(time_page(&mut sender, reach, address, path).await?);
    }
    connection_task.abort();
    Ok(Pages(timings))
}

/// Requests one page repeatedly, at most [`REPETITIONS`] times or for [`TIME_PER_PAGE_MAX`], and returns the sorted
/// latencies with the page's size. Any status but 200 is an error.
async fn time_page(
    sender: &mut SendRequest<Empty<Bytes>>,
    reach: &Arc<dyn Reach>,
    address: &str,
    path: String,
) -> Result<PageTimings, String> {
    let mut timings = PageTimings {
        path,
        bytes: 0,
        latencies: Vec::new(),
    };

    let began = Instant::now();
    while timings.latencies.len() < REPETITIONS && began.elapsed() < TIME_PER_PAGE_MAX {
        let request = crate::reach::get(reach.as_ref(), address, &timings.path)?;
        sender
            .ready()
            .await
            .map_err(|error| format!("{}: {error}", timings.path))?;

        let sent = Instant::now();
        let response = sender
            .send_request(request)
            .await
            .map_err(|error| format!("{}: {error}", timings.path))?;
        let status = response.status();
        let body = response
            .into_body()
            .collect()
            .await
            .map_err(|error| format!("{}: {error}", timings.path))?;
        timings.latencies.push(sent.elapsed());

        timings.bytes = body.to_bytes().len();
        if status != StatusCode::OK {
            return Err(format!("{}: {status}", timings.path));
        }
    }
    timings.latencies.sort_unstable();
    Ok(timings)
}

impl fmt::Display for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for PageTimings {
            path,
            bytes,
            latencies,
        } in &self.0
        {
            let [p50, p99] =
                [500, 990].map(|per_mille| crate::report::quantile_ms(latencies, per_mille));
            writeln!(
                f,
                "page   p50 {p50:8.2} ms, p99 {p99:8.2} ms, {bytes:7} bytes: {path}"
            )?;
        }
        Ok(())
    }
}
