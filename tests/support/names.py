"""A stand-in for Docker's DNS server that resolves every name to 127.0.0.1. Run it as a script."""

import fcntl
import socket
import struct

ADDRESS = ("127.0.0.11", 53)
IPV4 = 1
SIOCSIFFLAGS, IFF_UP = 0x8914, 0x1


def answer(query: bytes) -> bytes:
    """Build the response to a DNS query (RFC 1035, section 4). Only A queries get an answer record."""
    end = query.index(b"\0", 12) + 5
    (kind,) = struct.unpack_from(">H", query, end - 4)
    record = struct.pack(">3HIH", 0xC00C, IPV4, 1, 60, 4) + socket.inet_aton("127.0.0.1")
    records = [record] if kind == IPV4 else []
    header = query[:2] + struct.pack(">5H", 0x8580, 1, len(records), 0, 0)
    return header + query[12:end] + b"".join(records)


def main() -> None:
    """Bring up the loopback interface and answer DNS queries until killed."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        fcntl.ioctl(server, SIOCSIFFLAGS, struct.pack("16sH14x", b"lo", IFF_UP))
        server.bind(ADDRESS)
        while True:
            query, sender = server.recvfrom(4096)
            server.sendto(answer(query), sender)


if __name__ == "__main__":
    main()
