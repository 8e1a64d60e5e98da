//! The sockets that a process holds, with every byte in the trace.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use madsim::task::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::pipe::{Arrival, Pipe, Signal, wake};
use super::routes::Path;
use super::{Backlog, End, NETWORK, Network, Socket};
use crate::Sleep;
use crate::trace::{self, Way};

/// Seconds between the attempts of a connect, as Linux has them.
const SYN_BACKOFF: [u64; 7] = [1, 2, 4, 8, 16, 32, 64];

/// The port of the connection or listener with this id, where the caller has chosen none.
fn ephemeral_port(id: u64) -> u16 {
    20_000 + (id % 40_000) as u16
}

/// Changes the network from a destructor, unless it is gone: a run may drop its tasks after its end.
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
    /// Fires when the next segment arrives.
    timer: Option<Sleep>,
}

impl Stream {
    /// Connects. While packets are dropped in either direction it waits, for about two minutes.
    ///
    /// # Errors
    /// If no process listens at the address, or no packet gets through.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        let client = madsim::plugin::node();
        let (id, server) = NETWORK.with_borrow_mut(|network| {
            let server = network
                .addresses
                .iter()
                .find(|(_, ip)| **ip == address.ip())
                .map(|(machine, _)| *machine);
            (network.next_id(), server)
        });
        let server = server.ok_or(ErrorKind::HostUnreachable)?;

        // The handshake needs one packet in each direction.
        let paths = [
            Path {
                from: client,
                to: server,
                port: address.port(),
            },
            Path {
                from: server,
                to: client,
                port: ephemeral_port(id),
            },
        ];
        for backoff in SYN_BACKOFF {
            let transits =
                NETWORK.with_borrow(|network| paths.map(|path| network.routes.transit(path)));
            if let [Some(there), Some(back)] = transits {
                Sleep::exact(there).await;
                let stream =
                    NETWORK.with_borrow_mut(|network| Self::open(network, id, client, address));
                Sleep::exact(back).await;
                return stream;
            }

            Sleep::exact(Duration::from_secs(backoff)).await;
        }

        Err(ErrorKind::TimedOut.into())
    }

    /// Creates a connection in the backlog of the listener at `peer`, and returns the client's end.
    fn open(network: &mut Network, id: u64, client: NodeId, peer: SocketAddr) -> io::Result<Self> {
        let ip = *network
            .addresses
            .get(&client)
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
            .insert(id, [socket(client, local), socket(backlog.machine, peer)]);

        backlog.waiting.push_back(End {
            connection: id,
            side: 1,
        });
        wake(&mut backlog.acceptor);

        Ok(Self {
            end: End {
                connection: id,
                side: 0,
            },
            local,
            peer,
            timer: None,
        })
    }

    /// Returns the socket of this end and that of the peer. It fails if this end is reset or closed.
    fn sockets<'a>(
        &self,
        connections: &'a mut BTreeMap<u64, [Socket; 2]>,
    ) -> io::Result<(&'a mut Socket, &'a mut Socket)> {
        let [first, second] = connections
            .get_mut(&self.end.connection)
            .ok_or(ErrorKind::ConnectionReset)?;
        let (local, peer) = if self.end.side == 0 {
            (first, second)
        } else {
            (second, first)
        };

        if local.is_reset || !local.is_open {
            Err(ErrorKind::ConnectionReset.into())
        } else {
            Ok((local, peer))
        }
    }

    /// Reads what has arrived. If nothing has, the task is woken by the next change of the pipe.
    fn try_read(&self, context: &Context<'_>, into: &mut ReadBuf<'_>) -> io::Result<Arrival> {
        NETWORK.with_borrow_mut(|network| {
            let (_, peer) = self.sockets(&mut network.connections)?;
            let incoming = &mut peer.sent;

            let arrival = incoming.peek();
            match arrival {
                Arrival::Data => incoming.read(into, |bytes| network.routes.portion(bytes)),
                Arrival::Pending(_) => incoming.reader = Some(context.waker().clone()),
                Arrival::Finish | Arrival::Reset => {}
            }
            Ok(arrival)
        })
    }
}

impl AsyncRead for Stream {
    /// Reads the data that has arrived by the simulated time, and records it in the trace.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = into.filled().len();
        loop {
            match self.try_read(context, into)? {
                Arrival::Data => {
                    trace::wire(self.local, self.peer, Way::Read, &into.filled()[filled..])
                }
                Arrival::Finish => trace::wire(self.local, self.peer, Way::Closed, &[]),
                Arrival::Reset => return Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
                Arrival::Pending(None) => return Poll::Pending,
                // A segment is in transit, and arrives after `wait`.
                Arrival::Pending(Some(wait)) => {
                    let timer = self.timer.get_or_insert_with(|| Sleep::exact(wait));
                    ready!(Pin::new(timer).poll(context));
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
    /// Sends as many bytes as the buffer has room for, or a random part of them, and records them in the trace.
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        NETWORK.with_borrow_mut(|network| {
            let (local, peer) = self.sockets(&mut network.connections)?;
            if !peer.is_open || peer.is_reset {
                // The writer cannot know before the other end's last segment has arrived.
                let is_known = matches!(peer.sent.peek(), Arrival::Finish | Arrival::Reset);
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
                .saturating_sub(local.sent.bytes);
            if room == 0 {
                local.sent.writer = Some(context.waker().clone());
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

    /// Returns the address at which it listens.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Waits for the next connection, and returns it with the client's address.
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
                    if let Some([client, _]) = network.connections.get(&end.connection) {
                        let peer = client.address;
                        let stream = Stream {
                            end,
                            local: self.address,
                            peer,
                            timer: None,
                        };
                        return Poll::Ready(Ok((stream, peer)));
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
            let backlog = network.listeners.get(&self.address);
            if backlog.is_some_and(|backlog| backlog.id == self.id) {
                network.stop_listening(self.address);
            }
        });
    }
}
