"""The client's transport: connect to RabbitMQ, publish jobs and commands, receive replies and events."""
