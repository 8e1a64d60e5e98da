//! Ports and clients that use the wrong protocol, are slow, or are no longer trusted.
#![allow(clippy::unwrap_used)]

mod made;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use made::{Ca, new_ca, pair};
use mainstay_tls::{
    Client, ClientCertificates, ClientOptions, Pair, Port, Server, ServerFiles, Stream, Verify,
    is_without_tls,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(5);

fn server(folder: &Path, clients: ClientCertificates, nodes: &Ca) -> Server {
    let pair = pair(folder, "a", "localhost", nodes);
    Server::open(ServerFiles {
        pair,
        clients,
        protocols: Vec::new(),
    })
    .unwrap()
}

fn client(folder: &Path, pair: Option<Pair>) -> Client {
    let ca_file = Some(folder.join("ca.crt"));
    Client::new(&ClientOptions {
        ca_file,
        pair,
        verify: Verify::ChainOnly,
        ..ClientOptions::default()
    })
    .unwrap()
}

/// A port that sends everything back.
async fn echo(port: Port) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, from)) = listener.accept().await {
            let mut stream = port.accept(stream, from);
            tokio::spawn(async move {
                let mut word = [0; 64];
                while let Ok(read @ 1..) = stream.read(&mut word).await {
                    stream.write_all(&word[..read]).await.unwrap();
                    stream.flush().await.unwrap();
                }
            });
        }
    });
    address
}

async fn ping<T: AsyncReadExt + AsyncWriteExt + Unpin>(stream: &mut T) -> std::io::Result<()> {
    stream.write_all(b"ping").await?;
    stream.flush().await?;
    let mut word = [0; 4];
    timeout(SOON, stream.read_exact(&mut word))
        .await
        .expect("it answers or ends")?;
    assert_eq!(&word, b"ping");
    Ok(())
}

async fn connect(client: &Client, address: SocketAddr) -> std::io::Result<Stream<TcpStream>> {
    client
        .connect("127.0.0.1", TcpStream::connect(address).await?)
        .await
}

#[tokio::test]
async fn a_client_with_the_wrong_protocol_gets_an_error_in_its_own() {
    let folder = tempfile::tempdir().unwrap();
    let server = server(
        folder.path(),
        ClientCertificates::No,
        &new_ca(folder.path(), "ca"),
    );
    let client = client(folder.path(), None);

    let plain = echo(Port::Plain).await;
    ping(&mut TcpStream::connect(plain).await.unwrap())
        .await
        .unwrap();
    let error = connect(&client, plain).await.map(|_| ()).unwrap_err();
    assert!(
        error.to_string().contains("alert") && is_without_tls(&error),
        "{error}"
    );

    let tls = echo(Port::Tls(server.clone())).await;
    ping(&mut connect(&client, tls).await.unwrap())
        .await
        .unwrap();
    let mut browser = TcpStream::connect(tls).await.unwrap();
    browser
        .write_all(b"GET /a/long/path/that/is/not/read/at/once HTTP/1.1\r\nhost: localhost\r\n\r\n")
        .await
        .unwrap();
    let mut answer = String::new();
    timeout(SOON, browser.read_to_string(&mut answer))
        .await
        .expect("it ends")
        .unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(
        head.starts_with("HTTP/1.1 400") && body.contains("https://"),
        "{answer}"
    );
    assert!(
        head.contains(&format!("content-length: {}", body.len())),
        "{answer}"
    );
    let mut grpc = TcpStream::connect(tls).await.unwrap();
    grpc.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(
        timeout(SOON, grpc.read(&mut [0; 8]))
            .await
            .expect("it ends")
            .unwrap_or_default(),
        0
    );

    let both = echo(Port::Both(server)).await;
    ping(&mut connect(&client, both).await.unwrap())
        .await
        .unwrap();
    ping(&mut TcpStream::connect(both).await.unwrap())
        .await
        .unwrap();
}

#[tokio::test]
async fn slow_handshakes_do_not_block_other_clients() {
    let folder = tempfile::tempdir().unwrap();
    let server = server(
        folder.path(),
        ClientCertificates::No,
        &new_ca(folder.path(), "ca"),
    );
    let (client, address) = (client(folder.path(), None), echo(Port::Tls(server)).await);
    let mut slow = Vec::new();
    for _ in 0..100 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&[0x16, 3, 1]).await.unwrap();
        slow.push(stream);
    }
    let mut stream = timeout(SOON, connect(&client, address))
        .await
        .expect("there is room")
        .unwrap();
    ping(&mut stream).await.unwrap();
}

#[tokio::test]
async fn removing_a_ca_closes_only_the_connections_of_its_clients() {
    let folder = tempfile::tempdir().unwrap();
    let (ca, old) = (new_ca(folder.path(), "ca"), new_ca(folder.path(), "old"));
    let trusted = folder.path().join("client-ca.crt");
    std::fs::write(&trusted, ca.pem() + &old.pem()).unwrap();
    let server = server(
        folder.path(),
        ClientCertificates::Optional(trusted.clone()),
        &ca,
    );
    let address = echo(Port::Tls(server.clone())).await;
    let of = |name, ca| {
        client(
            folder.path(),
            Some(pair(folder.path(), name, "b.example", ca)),
        )
    };
    let mut stays = connect(&of("b", &ca), address).await.unwrap();
    let mut goes = connect(&of("c", &old), address).await.unwrap();
    let mut nobody = connect(&client(folder.path(), None), address)
        .await
        .unwrap();
    for stream in [&mut stays, &mut goes, &mut nobody] {
        ping(stream).await.unwrap();
    }
    assert_eq!(server.refresh().unwrap().closed, 0);
    std::fs::write(&trusted, ca.pem()).unwrap();
    let refreshed = server.refresh().unwrap();
    assert!(refreshed.changed && refreshed.closed == 1, "{refreshed:?}");
    ping(&mut stays).await.unwrap();
    ping(&mut nobody).await.unwrap();
    assert_eq!(
        timeout(SOON, goes.read(&mut [0; 8]))
            .await
            .expect("it ends at once")
            .unwrap_or_default(),
        0
    );
}

#[tokio::test]
async fn a_connection_ends_with_its_certificate_unless_it_is_a_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let ca = new_ca(folder.path(), "ca");
    let trusted = folder.path().join("ca.crt");
    let short = |name| {
        made::pair_for(
            folder.path(),
            name,
            "b.example",
            &ca,
            Duration::from_secs(2),
        )
    };
    for (clients, ends) in [
        (ClientCertificates::Required(trusted.clone()), true),
        (ClientCertificates::Nodes(trusted), false),
    ] {
        let server = server(folder.path(), clients, &ca);
        let mut stream = connect(
            &client(folder.path(), Some(short("b"))),
            echo(Port::Tls(server.clone())).await,
        )
        .await
        .unwrap();
        ping(&mut stream).await.unwrap();
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(server.refresh().unwrap().closed, usize::from(ends));
        assert_eq!(ping(&mut stream).await.is_err(), ends);
    }
}

#[tokio::test]
async fn a_connection_of_a_node_outlives_an_intermediate_too() {
    let folder = tempfile::tempdir().unwrap();
    let ca = new_ca(folder.path(), "ca");
    let server = server(
        folder.path(),
        ClientCertificates::Nodes(folder.path().join("ca.crt")),
        &ca,
    );
    let address = echo(Port::Tls(server.clone())).await;
    let intermediate = made::intermediate(&ca, Duration::from_secs(3));
    let files = pair(folder.path(), "b", "b.example", &intermediate);
    let chain = std::fs::read_to_string(&files.certificate).unwrap() + &intermediate.pem();
    std::fs::write(&files.certificate, chain).unwrap();
    let mut stream = connect(&client(folder.path(), Some(files)), address)
        .await
        .unwrap();
    ping(&mut stream).await.unwrap();
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(server.refresh().unwrap().closed, 0);
    ping(&mut stream).await.unwrap();
}
