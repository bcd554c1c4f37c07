"""Complete a version that was logged with MLflow alone, with a contract, golden vectors and a manifest."""
