//! The simulated TCP behaves as the real one does where partial failures depend on it.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::net::{self, Conditions, Effect, Rule};
use mainstay_sim_runtime::{Attach, Handle, NodeId, Settings, SimRuntime, Stream, run, trace};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SECOND: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 1_000;

fn address(machine: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, machine], 7000))
}

async fn echo(machine: u8) {
    let mut listener = SimRuntime::bind(address(machine)).await.expect("binds");
    while let Ok((stream, _)) = SimRuntime::accept(&mut listener).await {
        let (mut reader, mut writer) = tokio::io::split(stream);
        SimRuntime::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await.ok() });
    }
}

/// Runs a test on machine 2, which is given the ids of machine 1 and its own. Both echo.
fn play<F: Future<Output = ()> + Send + 'static>(test: fn(NodeId, NodeId) -> F) {
    let network = Conditions {
        buffer_bytes: BUFFER_BYTES,
        short_io: 30,
        loss: 20,
        ..Conditions::default()
    };
    let outcome = run(
        &Settings {
            network,
            ..Settings::new(1)
        },
        move || async move {
            let boot = |number| {
                Handle::current()
                    .create_node()
                    .init(move || echo(number))
                    .build_at(address(number).ip())
            };
            let (server, client) = (boot(1), boot(2));
            SimRuntime::sleep(SECOND).await;
            client
                .spawn(test(server.id(), client.id()))
                .await
                .expect("the test ends");
        },
    );
    assert_eq!(outcome.result, Ok(()));
}

async fn round_trip(stream: &mut Stream) -> std::io::Result<Duration> {
    let began = trace::now();
    stream.write_u8(7).await?;
    assert_eq!(stream.read_u8().await?, 7);
    Ok(trace::now() - began)
}

#[test]
fn bytes_arrive_in_order_through_short_writes_and_a_half_close() {
    play(|_, _| async {
        let sent: Vec<u8> = (0..50_000_u32).map(|number| (number % 251) as u8).collect();
        let (mut reader, mut writer) =
            tokio::io::split(SimRuntime::connect(address(1)).await.expect("connects"));
        let copy = sent.clone();
        SimRuntime::spawn(async move {
            writer
                .write_all(&copy)
                .await
                .and(writer.shutdown().await)
                .expect("writes")
        });
        let mut received = Vec::new();
        reader.read_to_end(&mut received).await.expect("reads");
        assert_eq!(received, sent);
    });
}

#[test]
fn a_black_hole_holds_connects_and_writes_until_it_ends() {
    play(|server, client| async move {
        let mut stream = SimRuntime::connect(address(1)).await.expect("connects");
        let hole = net::add_rule(Rule::link(client, server, Effect::Drop));
        assert!(
            SimRuntime::timeout(20 * SECOND, SimRuntime::connect(address(1)))
                .await
                .is_err()
        );
        stream
            .write_all(&[1; BUFFER_BYTES])
            .await
            .expect("the buffer takes it");
        assert!(
            SimRuntime::timeout(20 * SECOND, stream.write_u8(1))
                .await
                .is_err()
        );
        net::remove_rule(hole);
        stream
            .read_exact(&mut [0; BUFFER_BYTES])
            .await
            .expect("it is retransmitted");
    });
}

#[test]
fn a_closed_port_leaves_its_machine_s_own_connections() {
    play(|_, client| async move {
        let _closed = net::add_rule(Rule {
            to: Some(client),
            port: Some(7000),
            ..Rule::all(Effect::Drop)
        });
        round_trip(&mut SimRuntime::connect(address(1)).await.expect("connects"))
            .await
            .expect("echoes");
    });
}

#[test]
fn a_delay_applies_to_its_link() {
    play(|server, client| async move {
        let mut stream = SimRuntime::connect(address(1)).await.expect("connects");
        let _slow = net::add_rule(Rule::link(
            server,
            client,
            Effect::Delay(5 * SECOND..6 * SECOND),
        ));
        assert!((5 * SECOND..7 * SECOND).contains(&round_trip(&mut stream).await.expect("echoes")));
    });
}

#[test]
fn a_killed_process_resets_its_connections_and_refuses_new_ones() {
    play(|server, _| async move {
        let mut stream = SimRuntime::connect(address(1)).await.expect("connects");
        Handle::current().kill(server);
        assert_eq!(
            stream.read_u8().await.map_err(|error| error.kind()),
            Err(ErrorKind::ConnectionReset)
        );
        let refused = SimRuntime::connect(address(1))
            .await
            .map(drop)
            .map_err(|error| error.kind());
        assert_eq!(refused, Err(ErrorKind::ConnectionRefused));
    });
}
