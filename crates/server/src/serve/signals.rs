//! What stops a server: SIGINT, SIGTERM, or the end of stdin.

use std::{io, thread};

use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Installs the signal handlers. The returned flag becomes true at the first SIGINT or SIGTERM, and the second ends the
/// process at once. With `stops_with_stdin`, the end of stdin counts as the first signal.
pub fn stop_signal(stops_with_stdin: bool) -> io::Result<watch::Receiver<bool>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (stop, requested) = watch::channel(false);

    TokioRuntime::spawn_supervised("signals", async move {
        tokio::select! {
            biased;
            () = either(&mut interrupt, &mut terminate) => {}
            () = stdin_ends(stops_with_stdin) => {}
        }
        let _ = stop.send(true);

        either(&mut interrupt, &mut terminate).await;
        std::process::exit(1);
    });

    Ok(requested)
}

/// Resolves at the end of stdin, which means that the parent process is gone. Never resolves unless `is_enabled`.
async fn stdin_ends(is_enabled: bool) {
    if !is_enabled {
        std::future::pending::<()>().await;
    }

    let (ended_sender, ended) = tokio::sync::oneshot::channel();
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = ended_sender.send(());
    });
    let _ = ended.await;
}

/// Resolves when one of the two signals arrives.
async fn either(one: &mut Signal, other: &mut Signal) {
    tokio::select! {
        biased;
        _ = one.recv() => {}
        _ = other.recv() => {}
    }
}

/// Resolves once a stop was requested.
pub async fn stop_requested(mut stop: watch::Receiver<bool>) {
    // An error means that the sender is gone, so the runtime is ending.
    let _ = stop.wait_for(|stop| *stop).await;
}
