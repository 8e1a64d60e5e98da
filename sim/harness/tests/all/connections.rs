//! How long a connection to the frontend lives, over minutes that nobody has to wait for.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::PollWorkflowTaskQueueRequest;
use mainstay_runtime::{AsyncRuntime, Instant, Runtime};
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{
    Attach, Handle, HyperExecutor, HyperTimer, Settings, SimInstant, SimRuntime, run,
};
use prost::Message;

const POLL: &str =
    "http://node/temporal.api.workflowservice.v1.WorkflowService/PollWorkflowTaskQueue";

async fn connect(address: SocketAddr) -> SendRequest<Full<Bytes>> {
    loop {
        SimRuntime::sleep(Duration::from_millis(100)).await;
        let Ok(stream) = SimRuntime::connect(address).await else {
            continue;
        };
        let mut http = Builder::new(HyperExecutor);
        http.timer(HyperTimer);
        let Ok((sender, driver)) = http.handshake(TokioIo::new(stream)).await else {
            continue;
        };
        drop(SimRuntime::spawn(async move {
            driver.await.expect("the server closes in order")
        }));
        return sender;
    }
}

/// Polls on one connection until it takes no more calls. How old it became, and how many polls were answered.
async fn poll(address: SocketAddr) -> (Duration, usize) {
    let mut sender = connect(address).await;
    let (begun, mut answered) = (SimInstant::now(), 0);
    let poll = PollWorkflowTaskQueueRequest {
        namespace: "default".into(),
        task_queue: Some(TaskQueue {
            name: "idle".into(),
            ..TaskQueue::default()
        }),
        ..PollWorkflowTaskQueueRequest::default()
    };
    while sender.ready().await.is_ok() {
        let mut body = BytesMut::new();
        body.put_u8(0);
        body.put_u32(poll.encoded_len() as u32);
        body.put_slice(&poll.encode_to_vec());
        let request = http::Request::post(POLL)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("grpc-timeout", "50S")
            .body(Full::new(body.freeze()))
            .expect("a request");
        let answer = match sender.try_send_request(request).await {
            Ok(answer) => answer,
            // It comes back if the connection ended before it was sent. Clients send it on the next one.
            Err(error) if error.message().is_some() => break,
            Err(error) => panic!("a call that was taken is answered: {}", error.into_error()),
        };
        let status = answer.headers().get("grpc-status").cloned();
        let trailers = answer
            .into_body()
            .collect()
            .await
            .expect("a whole answer")
            .trailers()
            .cloned();
        let status = status.or_else(|| trailers?.get("grpc-status").cloned());
        assert_eq!(status.expect("a status"), "0");
        answered += 1;
    }
    (SimInstant::now() - begun, answered)
}

#[test]
fn a_connection_ends_after_some_minutes_and_no_call_with_it() {
    for seed in 1..4 {
        let outcome = run(&Settings::new(seed), || async {
            let cluster_id = "00000000-0000-4000-8000-000000000001".into();
            let config = Config {
                cluster_id,
                shards: 1,
                ..Config::default()
            };
            let node = SimNode::boot(1, &Cluster::new(1, config), (0, 0));
            let client = Handle::current()
                .create_node()
                .name("client")
                .build_at([10, 0, 1, 1].into());
            client
                .spawn(poll(node.address))
                .await
                .expect("the client lives")
        });
        let (age, answered) = outcome.result.expect("nothing is violated");
        // Temporal's five minutes, more or less, and the last poll.
        assert!((270..390).contains(&age.as_secs()), "{age:?}");
        assert!(answered >= 5, "{answered}");
    }
}
