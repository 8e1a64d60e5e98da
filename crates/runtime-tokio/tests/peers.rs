//! Connections to other nodes while a cluster migrates from plaintext to mTLS. One test, since the TLS settings belong
//! to the process.

#[allow(clippy::unwrap_used)]
#[path = "../../tls/tests/made/mod.rs"]
mod made;

use std::net::SocketAddr;

use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::{PeerIdentity, TokioRuntime, set_peer_identity};
use mainstay_tls::{Client, ClientCertificates, ClientOptions, Port, Server, ServerFiles, Verify};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

type R = TokioRuntime;

/// A node that answers a zero with a one.
async fn node(port: Port) -> SocketAddr {
    let listener = R::bind("127.0.0.1:0".parse().expect("an address"))
        .await
        .expect("binds");
    let address = R::local_address(&listener).expect("tells");
    let mut listener = listener.expecting(port);
    drop(R::spawn(async move {
        while let Ok((mut stream, _)) = R::accept(&mut listener).await {
            drop(R::spawn(async move {
                if stream.read_u8().await.is_ok_and(|byte| byte == 0) {
                    stream.write_u8(1).await.expect("writes");
                    stream.flush().await.expect("writes");
                }
            }));
        }
    }));
    address
}

/// Whether the node at an address showed a certificate; none if it cannot be spoken to.
async fn greet(address: SocketAddr) -> Option<bool> {
    let mut stream = R::connect(address).await.ok()?;
    stream.write_u8(0).await.ok()?;
    stream.flush().await.ok()?;
    stream.read_u8().await.ok()?;
    Some(R::certificate(&stream).is_some_and(|certificate| certificate.is_of_node("a", "")))
}

#[test]
fn a_cluster_goes_from_plain_to_encrypted_without_a_stop() {
    let folder = tempfile::tempdir().expect("a folder");
    let nodes = made::new_ca(folder.path(), "ca");
    let ca_file = folder.path().join("ca.crt");
    let pair = made::pair(folder.path(), "a", "a.example", &nodes);
    let files = ServerFiles {
        pair: pair.clone(),
        clients: ClientCertificates::Nodes(ca_file.clone()),
        protocols: vec![],
    };
    let server = Server::open(files).expect("opens");
    let options = ClientOptions {
        ca_file: Some(ca_file),
        pair: Some(pair),
        verify: Verify::ChainOnly,
        ..ClientOptions::default()
    };
    let client = Client::new(&options).expect("opens");
    R::new(2).block_on(async {
        let (plain, both, strict) = (
            node(Port::Plain).await,
            node(Port::Both(server.clone())).await,
            node(Port::Tls(server)).await,
        );
        assert_eq!(
            [greet(plain).await, greet(both).await, greet(strict).await],
            [Some(false), Some(false), None]
        );
        set_peer_identity(PeerIdentity {
            client: client.clone(),
            allows_plaintext: true,
        });
        assert_eq!(
            [greet(plain).await, greet(both).await, greet(strict).await],
            [Some(false), Some(true), Some(true)]
        );
        // The first release reads the first bytes, and goes without an answer.
        let old = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("binds");
        let address = old.local_addr().expect("tells");
        drop(R::spawn(async move {
            while let Ok((mut stream, _)) = old.accept().await {
                if stream.read_u8().await.is_ok_and(|byte| byte == 0) {
                    stream.write_u8(1).await.expect("writes");
                }
            }
        }));
        assert_eq!(greet(address).await, Some(false));
        set_peer_identity(PeerIdentity {
            client,
            allows_plaintext: false,
        });
        assert_eq!(
            [greet(plain).await, greet(both).await, greet(strict).await],
            [None, Some(true), Some(true)]
        );
    });
}
