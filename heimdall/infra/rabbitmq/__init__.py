"""Open, watch and close connections to RabbitMQ, for clients and workers alike."""
