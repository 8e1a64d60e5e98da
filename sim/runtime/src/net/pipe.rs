//! One direction of a connection: segments in order, each with the time at which it arrives.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::ReadBuf;

use crate::{draw_span, trace};

/// TCP doubles its retransmission time-out, so after an outage it waits up to as long again, and at most this.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

pub(super) enum Signal {
    Data(Bytes),
    /// The sender has shut its half down.
    Finish,
    Reset,
}

struct Segment {
    signal: Signal,
    sent: Duration,
    /// None while it is dropped.
    arrives: Option<Duration>,
}

/// What a reader finds.
pub(super) enum Arrival {
    Data,
    Finish,
    Reset,
    /// Nothing yet; something after so long, if that is known.
    Pending(Option<Duration>),
}

#[derive(Default)]
pub(super) struct Pipe {
    segments: VecDeque<Segment>,
    /// Bytes in the segments.
    pub bytes: usize,
    pub reader: Option<Waker>,
    pub writer: Option<Waker>,
}

impl Pipe {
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
            self.reader.take().into_iter().for_each(Waker::wake);
        }
    }

    /// Sends the dropped segments again, if they get through now.
    pub fn retransmit(&mut self, transit: impl FnOnce() -> Option<Duration>) {
        let Some(first) = self
            .segments
            .iter()
            .find(|segment| segment.arrives.is_none())
        else {
            return;
        };
        let Some(transit) = transit() else { return };
        let backoff = (trace::now() - first.sent).min(BACKOFF_MAX) + Duration::from_nanos(1);
        let arrives = trace::now() + draw_span(&(Duration::ZERO..backoff)) + transit;
        self.segments
            .iter_mut()
            .for_each(|segment| _ = segment.arrives.get_or_insert(arrives));
        self.wake();
    }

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

    /// Moves data that has arrived into a buffer. `portion` says how much of a segment's bytes.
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
        self.writer.take().into_iter().for_each(Waker::wake);
    }

    /// Nobody will read it.
    pub fn clear(&mut self) {
        self.segments.clear();
        self.bytes = 0;
        self.wake();
    }

    pub fn wake(&mut self) {
        self.reader
            .take()
            .into_iter()
            .chain(self.writer.take())
            .for_each(Waker::wake);
    }
}
