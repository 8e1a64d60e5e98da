//! Nodes that show certificates: each side looks whether the other's belongs to the node that it says it is.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstay_base::Certificate;
use mainstay_consensus::peer::{PeerResponse, ResponseFuture};
use mainstay_consensus::{Handler, PeerError, Peers};
use mainstay_runtime::Runtime;

use crate::common::proven::{As, certificate};

const WHO: u16 = 3;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Tells callers which certificate they showed.
struct Mirror;

impl Handler for Mirror {
    fn handle(&self, _from: u64, _body: Bytes) -> ResponseFuture {
        Box::pin(async { Err("no certificate was passed on".to_owned()) })
    }

    fn handle_proven(
        &self,
        _from: u64,
        certificate: Option<&Arc<Certificate>>,
        _body: Bytes,
    ) -> ResponseFuture {
        let told = certificate
            .and_then(|certificate| certificate.uris.first().cloned())
            .unwrap_or_default();
        Box::pin(async move { Ok(told.into()) })
    }
}

/// A node with the certificate of node `NODE`, which knows the names of the first three.
fn node<const NODE: u8>(id: u64) -> Peers<As<NODE>> {
    let peers = Peers::new(id, "c".into());
    peers.register(WHO, Arc::new(Mirror));
    (1..=3).for_each(|node| peers.set_name(node, &format!("node-{node}"), "h:1"));
    peers
}

async fn listen<const NODE: u8>(peers: &Peers<As<NODE>>) -> String {
    let listener = As::<NODE>::bind("127.0.0.1:0".parse().expect("is an address"))
        .await
        .expect("is free");
    let address = As::<NODE>::local_address(&listener)
        .expect("is bound")
        .to_string();
    peers.serve(listener);
    address
}

async fn ask<const NODE: u8>(
    peers: &Peers<As<NODE>>,
    node: u64,
    address: &str,
) -> Result<Bytes, PeerError> {
    peers.set_address(node, address.to_owned());
    peers.call(node, WHO, Bytes::new(), TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_who_its_certificate_names() {
    let two = node::<2>(2);
    let address = listen(&two).await;
    assert_eq!(
        ask(&node::<1>(1), 2, &address).await,
        Ok(Bytes::from_static(b"mainstay:node:node-1"))
    );

    let refused = ask(&node::<3>(1), 2, &address)
        .await
        .expect_err("it calls itself node 1")
        .to_string();
    assert!(
        refused.contains("node node-1 at h shows a certificate of node-3"),
        "{refused}"
    );
    assert!(
        two.notices().iter().any(|notice| notice.contains("node-3")),
        "operators hear of it: {:?}",
        two.notices()
    );

    // With the certificate of node 3, it answers as node 2.
    let impostor = node::<3>(2);
    let refused = ask(&node::<1>(1), 2, &listen(&impostor).await)
        .await
        .expect_err("it is another")
        .to_string();
    assert!(
        refused.contains("node node-2 at h shows a certificate of node-3"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hello_to_whoever_is_there_proves_as_much() {
    let two = node::<2>(2);
    let address = listen(&two).await;
    let answered = node::<1>(1)
        .call_address(&address, WHO, Bytes::new(), TIMEOUT)
        .await;
    let certificate = Some(Arc::new(certificate(2)));
    assert_eq!(
        answered,
        Ok(PeerResponse {
            node: 2,
            certificate,
            body: Bytes::from_static(b"mainstay:node:node-1")
        })
    );
    let refused = node::<3>(1)
        .call_address(&address, WHO, Bytes::new(), TIMEOUT)
        .await;
    assert!(matches!(refused, Err(PeerError::Refused(reason)) if reason.contains("node-3")));
    // Nobody knows node 9 yet. It may only be new.
    assert!(
        node::<9>(9)
            .call_address(&address, WHO, Bytes::new(), TIMEOUT)
            .await
            .is_ok()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_key_of_a_removed_node_is_refused_also_on_open_connections() {
    let (one, two) = (node::<1>(1), node::<2>(2));
    let address = listen(&two).await;
    assert!(ask(&one, 2, &address).await.is_ok());
    two.refuse_keys(BTreeSet::from([[1; 32]]));
    let begun = Instant::now();
    while ask(&one, 2, &address).await.is_ok() {
        assert!(begun.elapsed() < TIMEOUT, "it is still answered");
    }
    // Under another id it is the same node.
    let refused = node::<1>(8)
        .call_address(&address, WHO, Bytes::new(), TIMEOUT)
        .await;
    assert!(matches!(refused, Err(PeerError::Refused(reason)) if reason.contains("was removed")));
}
