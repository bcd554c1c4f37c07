"""AMQP 0-9-1 frames on the hot path, read and written without aiormq: deliveries, confirms and acknowledgements."""
