"""Persistent data of `heimdall up`: the data folder's format, RabbitMQ's queues and Redis's results."""
