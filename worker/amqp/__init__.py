"""RabbitMQ transport, independent of the job format: sessions, framing, publishing, acknowledgements and topology."""
