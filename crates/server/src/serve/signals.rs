//! What stops a server: SIGINT, SIGTERM, or the end of stdin.

use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use std::{io, thread};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

/// Becomes true at the first SIGINT or SIGTERM; the second ends the process at once.
/// With `stdin`, it also becomes true at the end of stdin.
pub fn stop_signal(stdin: bool) -> io::Result<watch::Receiver<bool>> {
    let (mut interrupt, mut terminate) = (
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    );
    let (stop, requested) = watch::channel(false);
    TokioRuntime::spawn_supervised("signals", async move {
        tokio::select! {
            biased;
            () = either(&mut interrupt, &mut terminate) => {}
            () = stdin_ends(stdin) => {}
        }
        let _ = stop.send(true);
        either(&mut interrupt, &mut terminate).await;
        std::process::exit(1);
    });
    Ok(requested)
}

/// Resolves at the end of stdin, which means that the parent process is gone; never if that is not `wanted`.
async fn stdin_ends(wanted: bool) {
    if !wanted {
        std::future::pending::<()>().await;
    }
    let (tell, told) = tokio::sync::oneshot::channel();
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = tell.send(());
    });
    let _ = told.await;
}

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
