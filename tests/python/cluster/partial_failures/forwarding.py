"""Port forwarding from the test's loopback to that of a namespace, so that clients need no route there and no fault touches them."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from .network import enter


@contextmanager
def forwarded(port: int, namespace: str) -> Iterator[None]:
    with socket.create_server(("127.0.0.1", port)) as listener:
        accepting = threading.Thread(target=_accept, args=(listener, port, namespace), daemon=True)
        accepting.start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            accepting.join()


def _accept(listener: socket.socket, port: int, namespace: str) -> None:
    # A socket stays in the namespace in which it was made, and new threads inherit this one's.
    enter(namespace)
    with suppress(OSError):
        while True:
            threading.Thread(target=_serve, args=(listener.accept()[0], port), daemon=True).start()


def _serve(client: socket.socket, port: int) -> None:
    with client, suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
        back = threading.Thread(target=_copy, args=(server, client), daemon=True)
        back.start()
        _copy(client, server)
        back.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
