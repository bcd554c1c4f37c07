"""Helper that builds direct reply-to addresses in RabbitMQ's format."""

from base64 import b64encode


def direct_address(node: str = "reply@40583287") -> str:
    """Return a well-formed direct reply-to address for a non-existent channel on the given cluster node."""
    process = b"\x83Xv" + len(node).to_bytes(2) + node.encode() + bytes(12)
    return f"amq.rabbitmq.reply-to.{b64encode(process).decode()}.{b64encode(bytes(16)).decode()}"
