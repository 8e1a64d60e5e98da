//! The sockets that a process holds, with every byte in the trace.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use madsim::task::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::pipe::{Arrival, Pipe, Signal};
use super::{Backlog, End, NETWORK, Network, Socket};
use crate::Sleep;
use crate::trace::{self, Way};

/// Seconds between the attempts of a connect, as Linux has them.
const SYN_BACKOFF: [u64; 7] = [1, 2, 4, 8, 16, 32, 64];

fn ephemeral_port(id: u64) -> u16 {
    20_000 + (id % 40_000) as u16
}

/// A run may end, and drop its tasks, while the world is gone already.
fn on_drop(change: impl FnOnce(&mut Network)) {
    if madsim::runtime::Handle::try_current().is_ok() {
        let _gone = NETWORK.try_with(|network| {
            network
                .try_borrow_mut()
                .map(|mut network| change(&mut network))
        });
    }
}

/// One end of a simulated connection.
pub struct Stream {
    end: End,
    local: SocketAddr,
    peer: SocketAddr,
    /// Until the next segment arrives.
    timer: Option<Sleep>,
}

impl Stream {
    /// Connects. While packets are dropped in either direction it waits, for about two minutes.
    ///
    /// # Errors
    /// If nobody listens there, or nothing gets through.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let own = madsim::plugin::node();
        let (id, other) = NETWORK.with_borrow_mut(|network| {
            let other = network
                .addresses
                .iter()
                .find(|(_, ip)| **ip == address.ip())
                .map(|(machine, _)| *machine);
            (network.next_id(), other)
        });
        let other = other.ok_or(ErrorKind::HostUnreachable)?;
        for backoff in SYN_BACKOFF {
            let paths = [
                (own, other, address.port()),
                (other, own, ephemeral_port(id)),
            ];
            if let [Some(there), Some(back)] =
                NETWORK.with_borrow(|net| paths.map(|path| net.routes.transit(path)))
            {
                Sleep::exact(there).await;
                let stream =
                    NETWORK.with_borrow_mut(|network| Self::open(network, id, own, address));
                Sleep::exact(back).await;
                return stream;
            }
            Sleep::exact(Duration::from_secs(backoff)).await;
        }
        Err(ErrorKind::TimedOut.into())
    }

    fn open(network: &mut Network, id: u64, own: NodeId, peer: SocketAddr) -> io::Result<Self> {
        let ip = *network
            .addresses
            .get(&own)
            .ok_or(ErrorKind::NetworkUnreachable)?;
        let backlog = network
            .listeners
            .get_mut(&peer)
            .ok_or(ErrorKind::ConnectionRefused)?;
        let local = SocketAddr::new(ip, ephemeral_port(id));
        let socket = |machine, address| Socket {
            machine,
            address,
            sent: Pipe::default(),
            is_open: true,
            is_reset: false,
        };
        network
            .connections
            .insert(id, [socket(own, local), socket(backlog.machine, peer)]);
        backlog.waiting.push_back(End(id, 1));
        backlog.acceptor.take().into_iter().for_each(Waker::wake);
        Ok(Self {
            end: End(id, 0),
            local,
            peer,
            timer: None,
        })
    }

    /// This end and the other one.
    fn sockets<'a>(
        &self,
        connections: &'a mut std::collections::BTreeMap<u64, [Socket; 2]>,
    ) -> io::Result<(&'a mut Socket, &'a mut Socket)> {
        let [first, second] = connections
            .get_mut(&self.end.0)
            .ok_or(ErrorKind::ConnectionReset)?;
        let (own, other) = if self.end.1 == 0 {
            (first, second)
        } else {
            (second, first)
        };
        if own.is_reset || !own.is_open {
            Err(ErrorKind::ConnectionReset.into())
        } else {
            Ok((own, other))
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = into.filled().len();
        loop {
            let arrival = NETWORK.with_borrow_mut(
                |Network {
                     connections,
                     routes,
                     ..
                 }| {
                    let incoming = &mut self.sockets(connections)?.1.sent;
                    let arrival = incoming.peek();
                    match arrival {
                        Arrival::Data => incoming.read(into, |bytes| routes.portion(bytes)),
                        Arrival::Pending(_) => incoming.reader = Some(context.waker().clone()),
                        Arrival::Finish | Arrival::Reset => {}
                    }
                    io::Result::Ok(arrival)
                },
            )?;
            match arrival {
                Arrival::Data => {
                    trace::wire(self.local, self.peer, Way::Read, &into.filled()[filled..])
                }
                Arrival::Finish => trace::wire(self.local, self.peer, Way::Closed, &[]),
                Arrival::Reset => return Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
                Arrival::Pending(None) => return Poll::Pending,
                Arrival::Pending(Some(wait)) => {
                    ready!(
                        Pin::new(self.timer.get_or_insert_with(|| Sleep::exact(wait)))
                            .poll(context)
                    );
                    self.timer = None;
                    continue;
                }
            }
            self.timer = None;
            return Poll::Ready(Ok(()));
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        NETWORK.with_borrow_mut(|network| {
            let (own, other) = self.sockets(&mut network.connections)?;
            if !other.is_open || other.is_reset {
                // The writer cannot know before the other end's last segment has arrived.
                let is_known = matches!(other.sent.peek(), Arrival::Finish | Arrival::Reset);
                return Poll::Ready(if is_known {
                    Err(ErrorKind::BrokenPipe.into())
                } else {
                    Ok(bytes.len())
                });
            }
            let room = network
                .routes
                .conditions
                .buffer_bytes
                .saturating_sub(own.sent.bytes);
            if room == 0 {
                own.sent.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            let taken = &bytes[..network.routes.portion(bytes.len().min(room))];
            if !taken.is_empty() {
                trace::wire(self.local, self.peer, Way::Written, taken);
                network.send(self.end, Signal::Data(Bytes::copy_from_slice(taken)));
            }
            Poll::Ready(Ok(taken.len()))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        NETWORK.with_borrow_mut(|network| network.send(self.end, Signal::Finish));
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        on_drop(|network| network.close(self.end, Signal::Finish));
    }
}

/// A listening socket of a simulated machine.
pub struct Listener {
    id: u64,
    address: SocketAddr,
}

impl Listener {
    /// Listens on an address of the current machine; port 0 picks a free one.
    ///
    /// # Errors
    /// If the address is taken or is another machine's.
    pub fn bind(mut address: SocketAddr) -> io::Result<Self> {
        let machine = madsim::plugin::node();
        NETWORK.with_borrow_mut(|network| {
            let id = network.next_id();
            if address.port() == 0 {
                address.set_port(ephemeral_port(id));
            }
            if network.addresses.get(&machine) != Some(&address.ip()) {
                return Err(ErrorKind::AddrNotAvailable.into());
            }
            if network.listeners.contains_key(&address) {
                return Err(ErrorKind::AddrInUse.into());
            }
            network.listeners.insert(
                address,
                Backlog {
                    id,
                    machine,
                    waiting: VecDeque::new(),
                    acceptor: None,
                },
            );
            Ok(Self { id, address })
        })
    }

    /// Where it listens.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// The next connection.
    ///
    /// # Errors
    /// If its process has ended.
    pub async fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        poll_fn(|context| {
            NETWORK.with_borrow_mut(|network| {
                let backlog = network
                    .listeners
                    .get_mut(&self.address)
                    .filter(|backlog| backlog.id == self.id);
                let backlog = backlog.ok_or(ErrorKind::NotConnected)?;
                while let Some(end) = backlog.waiting.pop_front() {
                    if let Some([client, _]) = network.connections.get(&end.0) {
                        let peer = client.address;
                        return Poll::Ready(Ok((
                            Stream {
                                end,
                                local: self.address,
                                peer,
                                timer: None,
                            },
                            peer,
                        )));
                    }
                }
                backlog.acceptor = Some(context.waker().clone());
                Poll::Pending
            })
        })
        .await
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        on_drop(|network| {
            // A later process may listen there by now.
            if network
                .listeners
                .get(&self.address)
                .is_some_and(|backlog| backlog.id == self.id)
            {
                network.stop_listening(self.address);
            }
        });
    }
}
