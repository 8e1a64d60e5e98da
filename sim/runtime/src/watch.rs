//! A watch channel that wakes its receivers in the same order in every run.
//!
//! tokio's channel spreads waiting receivers over several queues, by a random number that no seed controls. Here it only holds
//! the value and its version, and is never waited on. Receivers wait in the one queue of a [`Notify`].

use std::sync::Arc;

use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use tokio::sync::{Notify, watch};

/// The watch channels of simulated nodes.
pub struct SimWatch;

/// The sending half of a [`SimWatch`] channel.
pub struct Sender<T> {
    value: watch::Sender<T>,
    /// Fields are dropped in order, so receivers that the last sender wakes find the channel closed.
    waiters: WakeOnDrop,
}

/// The receiving half of a [`SimWatch`] channel.
pub struct Receiver<T> {
    value: watch::Receiver<T>,
    waiters: Arc<Notify>,
}

/// Wakes the waiting receivers when a sender goes, since it may have been the last.
#[derive(Clone)]
struct WakeOnDrop(Arc<Notify>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl Watch for SimWatch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(initial: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender {
            value: watch::Sender::new(initial),
            waiters: WakeOnDrop(Arc::default()),
        };
        let receiver = sender.subscribe();

        (sender, receiver)
    }
}

// Written by hand, since derived ones would demand that the value can be cloned.
impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self {
            value: self.value.clone(),
            waiters: self.waiters.clone(),
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self {
            value: self.value.clone(),
            waiters: self.waiters.clone(),
        }
    }
}

impl<T: Send + Sync> WatchSender<SimWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|error| SendError(error.0))?;
        self.waiters.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.waiters.0.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver {
            value: self.value.subscribe(),
            waiters: self.waiters.0.clone(),
        }
    }
}

impl<T: Send + Sync> WatchReceiver<SimWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // `has_changed` fails once the senders have gone, but a last value that was not seen yet still counts.
            let is_closed = self.value.has_changed().is_err();
            if self.value.borrow_and_update().has_changed() {
                return Ok(());
            }
            if is_closed {
                return Err(RecvError(()));
            }

            // There is only one thread, so nothing is sent between the checks and this wait.
            self.waiters.notified().await;
        }
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.value.borrow_and_update()
    }
}
