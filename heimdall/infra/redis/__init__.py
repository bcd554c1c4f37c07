"""Access to Redis for workers and clients: one server, Sentinel or Cluster. The client needs the extra `redis`."""
