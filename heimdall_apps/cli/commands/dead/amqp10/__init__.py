"""A minimal AMQP 1.0 receiver for dead letters that AMQP 0-9-1 cannot represent.

It follows OASIS AMQP 1.0, parts 1, 2, 3 and 5.
"""
