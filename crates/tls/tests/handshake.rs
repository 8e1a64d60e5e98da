//! TLS and mTLS handshakes, with certificates generated for the test.
#![allow(clippy::unwrap_used)]

mod made;

use made::{new_ca, pair};
use mainstay_tls::{
    Client, ClientCertificates, ClientOptions, HTTP_2, RefreshOutcome, Server, ServerFiles, Stream,
    Verify,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

/// Sends a word each way. Answers what the server's side knows of the client.
async fn talk(
    server: &Server,
    client: &Client,
    host: &str,
) -> std::io::Result<Stream<DuplexStream>> {
    let (near, far) = duplex(64 << 10);
    let mut accepted = server.accept(far);
    let answered = tokio::spawn(async move {
        let mut word = [0; 4];
        accepted.read_exact(&mut word).await?;
        accepted.write_all(&word).await?;
        accepted.flush().await?;
        std::io::Result::Ok(accepted)
    });
    let mut stream = client.connect(host, near).await?;
    stream.write_all(b"ping").await?;
    stream.flush().await?;
    let mut word = [0; 4];
    stream.read_exact(&mut word).await?;
    assert_eq!(&word, b"ping");
    answered.await.unwrap()
}

#[tokio::test]
async fn mtls_authenticates_both_sides() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = new_ca(folder.path(), "ca");
    let files = ServerFiles {
        pair: pair(folder.path(), "a", "a.example", &nodes),
        clients: ClientCertificates::Required(folder.path().join("ca.crt")),
        protocols: vec![HTTP_2],
    };
    let server = Server::open(files).unwrap();
    let options = ClientOptions {
        ca_file: Some(folder.path().join("ca.crt")),
        pair: Some(pair(folder.path(), "b", "b.example", &nodes)),
        protocols: vec![HTTP_2],
        ..ClientOptions::default()
    };
    let client = Client::new(&options).unwrap();
    let accepted = talk(&server, &client, "a.example").await.unwrap();
    assert!(accepted.certificate().unwrap().is_of_node("b", ""));
    assert!(
        talk(&server, &client, "c.example").await.is_err(),
        "the name counts"
    );
    let lenient = Client::new(&ClientOptions {
        verify: Verify::ChainOnly,
        ..options.clone()
    })
    .unwrap();
    assert!(
        talk(&server, &lenient, "c.example").await.is_ok(),
        "unless whoever connects looks at it itself"
    );
    let anonymous = Client::new(&ClientOptions {
        pair: None,
        ..options.clone()
    })
    .unwrap();
    assert!(
        talk(&server, &anonymous, "a.example").await.is_err(),
        "a certificate is required"
    );
    let other_ca = new_ca(folder.path(), "strangers");
    let untrusted = pair(folder.path(), "b", "b.example", &other_ca);
    let untrusted = Client::new(&ClientOptions {
        pair: Some(untrusted),
        verify: Verify::Nothing,
        ..options
    })
    .unwrap();
    assert!(
        talk(&server, &untrusted, "a.example").await.is_err(),
        "its CA is not trusted"
    );
}

#[tokio::test]
async fn certificates_are_reloaded_while_serving() {
    let folder = tempfile::tempdir().unwrap();
    let first = new_ca(folder.path(), "ca");
    let files = ServerFiles {
        pair: pair(folder.path(), "a", "localhost", &first),
        clients: ClientCertificates::No,
        protocols: vec![HTTP_2],
    };
    let server = Server::open(files.clone()).unwrap();
    assert_eq!(server.refresh(), Ok(RefreshOutcome::default()));
    let before = server.certificate();

    let other = pair(folder.path(), "other", "localhost", &first);
    std::fs::copy(&other.certificate, &files.pair.certificate).unwrap();
    let problem = server.refresh().unwrap_err();
    assert!(problem.contains("is not the key of"), "{problem}");
    assert_eq!(
        server.refresh(),
        Ok(RefreshOutcome::default()),
        "it is said once"
    );
    assert_eq!(server.certificate(), before, "what was in use stays");

    std::fs::copy(&other.key, &files.pair.key).unwrap();
    assert!(server.refresh().unwrap().changed);
    assert_ne!(server.certificate(), before);
    let options = ClientOptions {
        ca_file: Some(folder.path().join("ca.crt")),
        ..ClientOptions::default()
    };
    assert!(
        talk(&server, &Client::new(&options).unwrap(), "localhost")
            .await
            .is_ok()
    );
}
