"""Second implementation of the wire protocol, for messages that the library would never send.

    with RawConnection(address, "mallory") as raw:
        raw.call(run_request(request(3, close_session())))

Integers use bincode's variable-length encoding, and an enum starts with its variant index. Each
message is wrapped in an envelope with a CRC-32C.
"""

from __future__ import annotations

import os
import socket
import ssl
import struct
from types import TracebackType

from waiting import LIMIT, scaled_ms

HELLO, WELCOME, REJECTION, REQUEST, RESPONSE, FAILURE = 32, 33, 34, 35, 36, 37
PING = 44
CLIENT, MEMBER = 8, 6
CALL, NODE_CALL = 16, 1
CONTROL, BULK, SNAPSHOT, CLIENTS = 0, 1, 2, 3

_TABLE = []
for _n in range(256):
    for _ in range(8):
        _n = _n >> 1 ^ (0x82F63B78 if _n & 1 else 0)
    _TABLE.append(_n)


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = _TABLE[(crc ^ byte) & 0xFF] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def seal(kind: int, body: bytes) -> bytes:
    head = b"TN" + bytes([1, kind]) + struct.pack("<I", len(body))
    return head + struct.pack("<I", crc32c(head[2:] + body)) + body


def number(n: int) -> bytes:
    """Encodes an integer that may need more than 8 bits."""
    if n < 251:
        return bytes([n])
    for tag, size in ((251, 2), (252, 4), (253, 8), (254, 16)):
        if n < 1 << (8 * size):
            return bytes([tag]) + n.to_bytes(size, "little")
    raise ValueError(n)


def text(value: str | bytes) -> bytes:
    raw = value.encode() if isinstance(value, str) else value
    return number(len(raw)) + raw


def cbor(value: object) -> bytes:
    """Encodes a part of a component's operation. A struct is the list of its fields."""

    def head(major: int, argument: int) -> bytes:
        return bytes([major << 5 | 27]) + argument.to_bytes(8, "big")

    if value is None or isinstance(value, bool):
        return {False: b"\xf4", True: b"\xf5", None: b"\xf6"}[value]
    if isinstance(value, int):
        return head(0, value)
    if isinstance(value, bytes):
        return head(2, len(value)) + value
    if isinstance(value, str):
        return head(3, len(value.encode())) + value.encode()
    if isinstance(value, list):
        return head(4, len(value)) + b"".join(map(cbor, value))
    assert isinstance(value, dict)
    return head(5, len(value)) + b"".join(cbor(key) + cbor(item) for key, item in value.items())


def variant(index: int, *fields: object) -> list[object]:
    """Returns an enum value for ``cbor``."""
    return [index, list(fields)]


def component_op(component: int, op: object) -> bytes:
    """Encodes an operation of a ledger component, at the first feature level."""
    return number(15) + number(1) + text(cbor(variant(component, op)))


def option(value: bytes | None) -> bytes:
    return b"\0" if value is None else b"\1" + value


def sequence(items: list[bytes]) -> bytes:
    return number(len(items)) + b"".join(items)


def request(session: int, op: bytes, seq: int = 0) -> bytes:
    return number(session) + number(seq) + op


def open_session(nonce: int, name: str, ttl_ms: int = 60_000) -> bytes:
    return number(0) + number(nonce) + text(name) + number(ttl_ms)


def close_session() -> bytes:
    return number(2)


def acquire(key: str, ttl_ms: int = 60_000, metadata: bytes = b"", req: int = 1) -> bytes:
    spec = number(0) + number(ttl_ms) + number(0) + number(0) + text(metadata)
    return number(3) + text(key) + spec + option(None) + number(req)


def release(key: str, token: int) -> bytes:
    return number(6) + text(key) + number(token)


def run_request(*requests: bytes) -> bytes:
    return number(0) + sequence(list(requests)) + number(scaled_ms(30_000))


def attach_request(*proofs: tuple[int, int]) -> bytes:
    return number(1) + sequence([number(session) + number(secret) for session, secret in proofs])


def locks_request(prefix: str = "", limit: int = 4_096) -> bytes:
    return number(2) + number(0) + number(1) + text(prefix) + option(None) + number(limit)


def chunked_locks_request(prefix: str = "", limit: int = 4_096) -> bytes:
    """Returns the same query in the form whose response may span several frames."""
    return number(6) + locks_request(prefix, limit)[1:]


def hello(
    name: str, node: int | None = None, lane: int = CLIENTS, cluster: str = "tenure"
) -> bytes:
    """Returns the first frame of a client.

    If ``node`` (a disk ID) is given, returns the first frame of a node instead.
    """
    party = number(1 if node is None else 0) + text(name)
    role = 2 if node is None else 0
    boot = int.from_bytes(os.urandom(8), "little")
    # A node must support the cluster's feature level, whatever that is.
    level = 1 if node is None else 100
    who = (
        number(level)
        + number(1)
        + text(cluster)
        + number(0)
        + party
        + number(role)
        + number(node or 0)
        + number(boot)
    )
    return seal(HELLO, who + number(lane) + option(None) + text(""))


def tls_context(files: dict[str, str]) -> ssl.SSLContext:
    """Presents this client certificate, and does not verify the member's certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.load_cert_chain(files["tls_cert"], files["tls_key"])
    context.set_alpn_protocols(["tenure/1"])
    return context


class Reader:
    """Decodes the values of a response in sequence."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    def take(self, count: int) -> bytes:
        self._at += count
        return self._data[self._at - count : self._at]

    def number(self) -> int:
        first = self.take(1)[0]
        return first if first < 251 else int.from_bytes(self.take(2 << (first - 251)), "little")

    def text(self) -> str:
        return self.take(self.number()).decode()


class Rejected(Exception):
    """Raised if the member closes or rejects the connection, or fails a request."""


class RawConnection:
    """Connection to a member.

    With ``node`` it claims to come from a node with that disk ID. With ``files``, the TLS
    settings of a certificate, it uses TLS.
    """

    def __init__(
        self,
        address: str,
        name: str,
        node: int | None = None,
        lane: int = CLIENTS,
        cluster: str = "tenure",
        files: dict[str, str] | None = None,
    ) -> None:
        host, port = address.rsplit(":", 1)
        self.name, self.disk, self._id = name, node or 0, 0
        self.socket = socket.create_connection((host, int(port)), timeout=LIMIT)
        if files is not None:
            self.socket = tls_context(files).wrap_socket(self.socket)
        self.socket.sendall(hello(name, node, lane, cluster))
        kind, body = self.read()
        if kind != WELCOME:
            self.socket.close()
            raise Rejected(body.decode(errors="replace"))

    def __enter__(self) -> RawConnection:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.socket.close()

    def _read_exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            part = self.socket.recv(count - len(data))
            if not part:
                raise Rejected("the connection was closed")
            data += part
        return data

    def read(self) -> tuple[int, bytes]:
        head = self._read_exactly(12)
        return head[3], self._read_exactly(struct.unpack("<I", head[4:8])[0])

    def send(self, payload: bytes, method: int = CALL, envelope: int = CLIENT) -> int:
        self._id += 1
        prelude = struct.pack("<QHH", self._id, method, 0)
        self.socket.sendall(
            seal(REQUEST, prelude + (seal(envelope, payload) if envelope else payload))
        )
        return self._id

    def call(self, payload: bytes) -> bytes:
        """Sends a client request and returns the response body without its envelope."""
        return self._response(self.send(payload))[12:]

    def call_as_node(self, message: bytes, address: str = "127.0.0.1:1") -> bytes:
        """Sends a member-to-member request and returns the response."""
        addresses = text(address) + text("")  # No separate address for clients.
        instance = number(self.disk) + number(1) + number(7) + number(0) + number(0)
        body = seal(MEMBER, text(self.name) + addresses + instance + message)
        return self._response(self.send(struct.pack("<I", len(body)) + body, NODE_CALL, 0))

    def sessions(self) -> dict[str, int]:
        """Returns the session IDs by name. Any client may list the sessions."""
        response = Reader(self.call(number(2) + number(0) + number(2) + number(0)))
        if response.take(1) == b"\1":
            response.text()
        assert (response.number(), response.take(1), response.take(2)) == (0, b"\1", b"\0\2")
        found = {}
        for _ in range(response.number()):
            session, name = response.number(), response.text()
            found[name] = session
            response.number()
            response.number()
        return found

    def _response(self, request_id: int) -> bytes:
        while True:
            kind, body = self.read()
            if kind in (RESPONSE, FAILURE) and struct.unpack("<Q", body[:8])[0] == request_id:
                if kind == FAILURE:
                    raise Rejected(body[12:].decode(errors="replace"))
                return body[12:]
