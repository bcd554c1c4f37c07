"""Programs that use the service with aio-pika or redis-py alone. They need the variables that `heimdall up` prints."""
