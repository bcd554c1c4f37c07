"""What `heimdall up` keeps from one run to the next: its folder's format, RabbitMQ's queues and Redis's results."""
