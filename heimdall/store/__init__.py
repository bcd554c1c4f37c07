"""Access to Redis for workers and clients: one server, Sentinel or Cluster. It needs the extra `redis`."""
