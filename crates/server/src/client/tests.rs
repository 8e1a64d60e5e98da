//! Servers on this machine that are spoken to wrongly, and what is said of it.

use std::convert::Infallible;
use std::path::Path;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use mainstay_tls::{ClientCertificates, HTTP_2, Pair, Server, ServerFiles, Stream};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;

use super::{ConnectFlags, Target};

/// Answers every call, if only by saying that it does not know it.
async fn converse(stream: Stream<TcpStream>) {
    let answer = service_fn(|_: hyper::Request<Incoming>| async {
        Ok::<_, Infallible>(tonic::Status::unimplemented("no such method").into_http::<Body>())
    });
    let _ = http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), answer)
        .await;
}

/// Serves until the test ends, and answers the port.
async fn serve(tls: Option<Server>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let port = listener.local_addr().expect("tells").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let stream = if let Some(tls) = &tls {
                tls.accept(stream)
            } else {
                stream.into()
            };
            tokio::spawn(converse(stream));
        }
    });
    port
}

/// Writes a CA file, and opens a server with a certificate of that CA for a host.
fn certified(folder: &Path, authority: &str, host: &str, until: i32, clients: bool) -> Server {
    let mut params = CertificateParams::new(Vec::new()).expect("is sound");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer =
        CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key")).expect("signs");
    let (ca, files) = (
        folder.join(authority),
        folder.join(format!("{authority}-{host}")),
    );
    std::fs::write(&ca, issuer.pem()).expect("writes");
    let mut params = CertificateParams::new(vec![host.to_owned()]).expect("is sound");
    params.not_after = rcgen::date_time_ymd(until, 1, 1);
    let key = KeyPair::generate().expect("a key");
    let pair = Pair {
        certificate: files.with_extension("crt"),
        key: files.with_extension("key"),
    };
    std::fs::write(
        &pair.certificate,
        params.signed_by(&key, &issuer).expect("signs").pem(),
    )
    .expect("writes");
    std::fs::write(&pair.key, key.serialize_pem()).expect("writes");
    let clients = if clients {
        ClientCertificates::Required(ca)
    } else {
        ClientCertificates::No
    };
    Server::open(ServerFiles {
        pair,
        clients,
        protocols: vec![HTTP_2],
    })
    .expect("opens")
}

async fn problem(port: u16, flags: ConnectFlags) -> String {
    let said = [("TEMPORAL_ADDRESS".to_owned(), format!("127.0.0.1:{port}"))].into();
    let target = Target::of(&flags, None, &said).unwrap_or_else(|problem| panic!("{problem}"));
    match target.connect(None).await {
        Ok(_) => "connected".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn each_mistake_has_its_sentence() {
    let folder = tempfile::tempdir().expect("a directory");
    let ca = |name: &str| ConnectFlags {
        tls_ca_path: Some(folder.path().join(name).to_string_lossy().into_owned()),
        ..ConnectFlags::default()
    };
    let plain = serve(None).await;
    let secure = serve(Some(certified(
        folder.path(),
        "ca",
        "127.0.0.1",
        4000,
        false,
    )))
    .await;
    let elsewhere = serve(Some(certified(
        folder.path(),
        "other",
        "a.example",
        4000,
        false,
    )))
    .await;
    let expired = serve(Some(certified(
        folder.path(),
        "old",
        "127.0.0.1",
        2020,
        false,
    )))
    .await;
    let strict = serve(Some(certified(
        folder.path(),
        "strict",
        "127.0.0.1",
        4000,
        true,
    )))
    .await;
    let closed = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("binds")
        .local_addr()
        .expect("tells")
        .port();
    let key = ConnectFlags {
        api_key: Some("a token".into()),
        ..ConnectFlags::default()
    };
    for (port, flags, part) in [
        (plain, ConnectFlags::default(), "connected"),
        (secure, ca("ca"), "connected"),
        (closed, ConnectFlags::default(), "no server is listening at"),
        (
            secure,
            ConnectFlags::default(),
            "requires TLS: add --tls-ca-path",
        ),
        (plain, ca("ca"), "does not use TLS: add --tls=false"),
        (
            plain,
            key,
            "does not use TLS, and an API key turns it on: add --tls=false",
        ),
        (secure, ca("other"), "/other has not signed the certificate"),
        (
            elsewhere,
            ca("other"),
            "is not for 127.0.0.1, but for a.example;",
        ),
        (expired, ca("old"), "expired at 2020-01-01T00:00:00Z"),
        (
            strict,
            ca("strict"),
            "add --tls-cert-path and --tls-key-path",
        ),
    ] {
        let sentence = problem(port, flags).await;
        assert!(sentence.contains(part), "{part}: {sentence}");
    }
}
