"""Plumbing without radio in it: connections to RabbitMQ and Redis, asyncio tasks, and safe files."""
