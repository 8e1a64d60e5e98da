//! One direction of a connection: segments in order, each with the time at which it arrives.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::ReadBuf;

use crate::{draw_span, trace};

/// The cap of TCP's retransmission timeout. The timeout doubles, so after an outage a sender waits up to as long again.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// What a segment carries.
pub(super) enum Signal {
    Data(Bytes),
    /// The sender has shut its half down.
    Finish,
    Reset,
}

/// One write, shutdown or reset on its way to the reader.
struct Segment {
    signal: Signal,
    sent: Duration,
    /// When it arrives. `None` while a rule drops it.
    arrives: Option<Duration>,
}

/// What the reader finds at the head of a pipe.
pub(super) enum Arrival {
    Data,
    Finish,
    Reset,
    /// Nothing has arrived. It holds the time until the next segment does, if that is known.
    Pending(Option<Duration>),
}

/// The segments that one end has sent and the other has not read, with the tasks that wait at both ends.
#[derive(Default)]
pub(super) struct Pipe {
    segments: VecDeque<Segment>,
    /// Bytes in the segments.
    pub bytes: usize,
    /// The task that waits for a segment.
    pub reader: Option<Waker>,
    /// The task that waits for room in the buffer.
    pub writer: Option<Waker>,
}

impl Pipe {
    /// Appends a segment that arrives after `transit`. With `None` it waits for [`Self::retransmit`].
    pub fn push(&mut self, signal: Signal, transit: Option<Duration>) {
        if let Signal::Data(data) = &signal {
            self.bytes += data.len();
        }

        let sent = trace::now();
        self.segments.push_back(Segment {
            signal,
            sent,
            arrives: transit.map(|transit| sent + transit),
        });

        // Behind another segment, the reader's timer is set already.
        if self.segments.len() == 1 {
            wake(&mut self.reader);
        }
    }

    /// Sends the dropped segments again, if they get through now.
    pub fn retransmit(&mut self, transit: impl FnOnce() -> Option<Duration>) {
        let Some(first_dropped) = self
            .segments
            .iter()
            .find(|segment| segment.arrives.is_none())
        else {
            return;
        };
        let Some(transit) = transit() else { return };

        let backoff =
            (trace::now() - first_dropped.sent).min(BACKOFF_MAX) + Duration::from_nanos(1);
        let arrives = trace::now() + draw_span(&(Duration::ZERO..backoff)) + transit;

        for segment in &mut self.segments {
            segment.arrives.get_or_insert(arrives);
        }
        self.wake();
    }

    /// Looks at the first segment. Later ones wait behind it, even if they have arrived.
    pub fn peek(&self) -> Arrival {
        let Some(Segment {
            signal,
            arrives: Some(arrives),
            ..
        }) = self.segments.front()
        else {
            return Arrival::Pending(None);
        };

        match signal {
            _ if *arrives > trace::now() => Arrival::Pending(Some(*arrives - trace::now())),
            Signal::Data(_) => Arrival::Data,
            Signal::Finish => Arrival::Finish,
            Signal::Reset => Arrival::Reset,
        }
    }

    /// Moves data that has arrived into a buffer. `portion` decides how many of the available bytes of a segment are
    /// read.
    pub fn read(&mut self, buffer: &mut ReadBuf<'_>, portion: impl Fn(usize) -> usize) {
        while buffer.remaining() > 0
            && matches!(self.peek(), Arrival::Data)
            && let Some(Segment {
                signal: Signal::Data(data),
                ..
            }) = self.segments.front_mut()
        {
            let taken = portion(data.len().min(buffer.remaining()));
            buffer.put_slice(&data[..taken]);
            data.advance(taken);
            self.bytes -= taken;

            if !data.is_empty() {
                break;
            }
            self.segments.pop_front();
        }

        wake(&mut self.writer);
    }

    /// Discards all segments, because the reader has closed its end.
    pub fn clear(&mut self) {
        self.segments.clear();
        self.bytes = 0;
        self.wake();
    }

    /// Wakes the reader, and then the writer.
    pub fn wake(&mut self) {
        wake(&mut self.reader);
        wake(&mut self.writer);
    }
}

/// Wakes the task that waits in a slot, if there is one, and empties the slot.
pub(super) fn wake(slot: &mut Option<Waker>) {
    if let Some(waker) = slot.take() {
        waker.wake();
    }
}
