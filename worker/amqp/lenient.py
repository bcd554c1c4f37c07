"""Moved to `worker.amqp.message`."""

from worker.amqp.message import UNREADABLE

__all__ = ["UNREADABLE"]
