//! Live updates of open pages, by server-sent events.
//!
//! A stream sends no content, only that something changed. The browser then fetches the page again, so there is only
//! one way to render it. The stream's URL holds a fingerprint of the data that the page was rendered from, so a change
//! between rendering the page and opening the stream is not missed.

use std::convert::Infallible;
use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use prost::Message;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

use crate::user;

/// How often the server checks a page that is open in a browser for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(700);
/// A stream ends after this time, and the browser opens another. So no abandoned stream stays open for ever.
const STREAM_LIFETIME: Duration = Duration::from_secs(600);

/// A hash of the data that a page shows; `None` if the data cannot be read now.
pub type Fingerprint = Option<u64>;

/// The fingerprint of a message. It is never `None`.
pub fn fingerprint(message: &impl Message) -> Fingerprint {
    let mut hasher = DefaultHasher::new();
    message.encode_to_vec().hash(&mut hasher);
    Some(hasher.finish())
}

/// The query parameters of a stream's URL.
#[derive(Debug, Default, Deserialize)]
pub struct StreamQuery {
    /// The fingerprint of the data that the page was rendered from, in hexadecimal.
    #[serde(default)]
    seen: String,
}

/// The URL of the stream at `path`, for a page that was rendered from data with the fingerprint `seen`.
pub fn stream_url(path: &str, seen: Fingerprint) -> String {
    let separator = if path.contains('?') { '&' } else { '?' };
    format!("{path}{separator}seen={:016x}", seen.unwrap_or_default())
}

/// Responds with a stream that polls the page's fingerprint and sends `change` whenever it differs from the last one.
/// The stream ends when the browser disconnects, the user's session ends, or [`STREAM_LIFETIME`] has passed.
///
/// A fingerprint is a hash of a page's data. `seen` has the one that the page was rendered with. If `poll` yields
/// `None`, that is no change.
pub fn changes<F>(seen: &StreamQuery, mut poll: impl FnMut() -> F + Send + 'static) -> Response
where
    F: Future<Output = Fingerprint> + Send,
{
    let (sender, receiver) = mpsc::channel::<()>(1);
    let mut last = u64::from_str_radix(&seen.seen, 16).ok();

    // The task outlives the request. With `inherit`, its polls are still made on behalf of the same user.
    tokio::spawn(user::inherit(async move {
        let deadline = tokio::time::Instant::now() + STREAM_LIFETIME;
        while tokio::time::Instant::now() < deadline && !user::is_session_over() {
            let current = poll().await;
            if current.is_some() && current != last {
                last = current;
                if sender.send(()).await.is_err() {
                    return;
                }
            }

            tokio::select! {
                biased;
                () = sender.closed() => return,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }));

    let events = ReceiverStream::new(receiver)
        .map(|()| Ok::<_, Infallible>(Event::default().event("change").data("1")));
    Sse::new(events)
        .keep_alive(KeepAlive::default())
        .into_response()
}
