"""Loopback ports, and a TCP proxy that can cut its connections."""

import os
import random
import socket
from contextlib import suppress
from threading import Thread

from harness.processes import SoakError

HOST = "127.0.0.1"
# These lie below the ephemeral range, so no outgoing connection takes the port of a killed server.
_ports = range(20_000, 25_000)
# Each pytest-xdist worker has its own range, because a port stays unbound until its server starts.
if _worker := os.environ.get("PYTEST_XDIST_WORKER"):
    _first_port = _ports.stop + 500 * int(_worker.removeprefix("gw"))
    _ports = range(_first_port, _first_port + 500)
_unused_ports = iter(random.sample(_ports, len(_ports)))


def free_port() -> int:
    for port in _unused_ports:
        with suppress(OSError), socket.create_server((HOST, port)):
            return port
    raise SoakError("no port is free")


class Proxy:
    """Forwards connections from `port` to `target_port`, which may change."""

    def __init__(self, target_port: int) -> None:
        self.target_port = target_port
        self.port = free_port()
        self._is_cut = False
        self._clients: set[socket.socket] = set()
        self._listener = socket.create_server((HOST, self.port))
        Thread(target=self._accept, daemon=True).start()

    def cut(self) -> int:
        """Closes all connections, and new ones until `restore`. Returns how many were open."""
        self._is_cut = True
        clients = self._clients.copy()
        _shut_down(*clients)
        return len(clients)

    def restore(self) -> None:
        self._is_cut = False

    def is_idle(self) -> bool:
        return not self._clients

    def _accept(self) -> None:
        while True:
            with suppress(ConnectionError):
                client, _ = self._listener.accept()
                if self._is_cut:
                    client.close()
                else:
                    Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        self._clients.add(client)
        with client, suppress(OSError), socket.create_connection((HOST, self.target_port)) as server:
            # `cut` may have run before the client was registered.
            if not self._is_cut:
                responses = Thread(target=_forward, args=(server, client), daemon=True)
                responses.start()
                _forward(client, server)
                responses.join()
        self._clients.remove(client)


def _forward(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65_536):
            target.sendall(data)
    _shut_down(source, target)


def _shut_down(*connections: socket.socket) -> None:
    for connection in connections:
        with suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
