"""The log-in of the MLflow server in docker-compose.yml."""
