//! The adapter against openraft's suite for runtimes, and its own parts once each.

use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

type R = TokioRuntime;

#[test]
fn openraft_finds_what_it_needs() {
    openraft_rt::testing::Suite::<R>::test_all();
}

#[test]
fn bytes_travel_and_a_taken_port_is_refused() {
    R::new(2).block_on(async {
        let mut listener = R::bind("127.0.0.1:0".parse().expect("an address"))
            .await
            .expect("binds");
        let address = R::local_address(&listener).expect("tells");
        assert!(R::bind(address).await.is_err());
        let echo = R::spawn(async move {
            let (mut stream, _) = R::accept(&mut listener).await.expect("accepts");
            let mut byte = [0];
            stream.read_exact(&mut byte).await.expect("reads");
            stream.write_all(&byte).await.expect("writes");
        });
        let mut stream = R::connect(address).await.expect("connects");
        assert!(stream.socket().expect("is open").nodelay().expect("tells"));
        stream.write_all(b"x").await.expect("writes");
        let mut byte = [0];
        stream.read_exact(&mut byte).await.expect("reads");
        assert_eq!(&byte, b"x");
        echo.await.expect("ends");
        // The port is free again although a connection to it was open a moment ago.
        R::bind(address).await.expect("binds again");
    });
}

#[test]
fn who_finds_no_place_is_refused_and_the_next_one_served() {
    R::new(2).block_on(async {
        let listener = R::bind("127.0.0.1:0".parse().expect("an address"))
            .await
            .expect("binds");
        let mut listener = listener.bounded(2);
        let address = R::local_address(&listener).expect("tells");
        let accepting = R::spawn(async move {
            let mut accepted = Vec::new();
            for _ in 0..2 {
                accepted.push(R::accept(&mut listener).await.expect("accepts").0);
            }
            // The third is refused while these are open, and this is the fourth.
            let next = R::accept(&mut listener);
            let next = async {
                (
                    R::timeout(std::time::Duration::from_millis(300), next)
                        .await
                        .is_err(),
                    accepted,
                )
            };
            let (none, mut accepted) = next.await;
            assert!(none, "nobody finds a place");
            accepted.remove(0);
            R::accept(&mut listener)
                .await
                .expect("accepts")
                .0
                .write_all(b"x")
                .await
                .expect("writes");
        });
        let _first = (
            R::connect(address).await.expect("connects"),
            R::connect(address).await.expect("connects"),
        );
        let mut refused = R::connect(address).await.expect("is closed only then");
        assert!(matches!(refused.read(&mut [0]).await, Ok(0) | Err(_)));
        R::sleep(std::time::Duration::from_millis(400)).await;
        let mut byte = [0];
        R::connect(address)
            .await
            .expect("connects")
            .read_exact(&mut byte)
            .await
            .expect("reads");
        accepting.await.expect("ends");
    });
}

#[test]
fn clock_randomness_and_disk_answer() {
    R::new(1).block_on(async {
        assert!(R::wall_clock().as_nanos() > 1_700_000_000_000_000_000);
        assert_ne!(R::random(), R::random());
        let caller = std::thread::current().id();
        assert_ne!(R::disk(|| std::thread::current().id()).await, caller);
    });
}

#[test]
#[ignore = "prints the cost of a round trip through the blocking threads"]
fn cost_of_a_disk_round_trip() {
    R::new(2).block_on(async {
        let rounds = 20_000;
        let began = std::time::Instant::now();
        for _ in 0..rounds {
            R::disk(|| ()).await;
        }
        let through_the_trait = began.elapsed() / rounds;
        let (sender, jobs) =
            std::sync::mpsc::channel::<openraft_rt_tokio::TokioOneshotSender<()>>();
        std::thread::spawn(move || {
            for done in jobs {
                let _ = openraft_rt::OneshotSender::send(done, ());
            }
        });
        let began = std::time::Instant::now();
        for _ in 0..rounds {
            let (done, wait) = <<R as AsyncRuntime>::Oneshot as openraft_rt::Oneshot>::channel();
            sender.send(done).expect("the thread lives");
            wait.await.expect("answers");
        }
        println!(
            "disk(): {through_the_trait:?}; a thread of our own: {:?}",
            began.elapsed() / rounds
        );
    });
}

#[test]
fn supervision_ends_the_process_after_a_panic_unless_it_is_of_a_request() {
    const CHILD: &str = "MAINSTAY_TEST_PANIC_IN";
    if let Ok(kind) = std::env::var(CHILD) {
        return R::new(1).block_on(async {
            match kind.as_str() {
                "task" => R::spawn_supervised("timers", async { panic!("planted") }),
                "thread" => drop(mainstay_runtime_tokio::spawn_supervised_thread(
                    "timers",
                    || panic!("planted"),
                )),
                _ => {
                    return assert!(
                        R::spawn_for_request::<()>(async { panic!("planted") })
                            .await
                            .is_err()
                    );
                }
            }
            R::sleep(std::time::Duration::from_secs(60)).await;
        });
    }
    for (kind, is_fatal) in [("task", true), ("thread", true), ("request", false)] {
        let mut child = std::process::Command::new(std::env::current_exe().expect("has a path"));
        let output = child
            .args(["--nocapture", "supervision_ends"])
            .env(CHILD, kind)
            .output()
            .expect("starts");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), !is_fatal, "{kind}: {stderr}");
        assert_eq!(
            stderr.contains("fatal: the task `timers` panicked"),
            is_fatal,
            "{kind}: {stderr}"
        );
        let (reader, writer) = std::io::pipe().expect("opens");
        drop(reader);
        let status = child.stderr(writer).output().expect("starts").status;
        assert_eq!(
            status, output.status,
            "{kind}, with a closed standard error"
        );
    }
}
