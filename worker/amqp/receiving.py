"""Moved to `worker.amqp.message`."""

from worker.amqp.message import read_delivery_frames

__all__ = ["read_delivery_frames"]
