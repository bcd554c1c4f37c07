"""Model rollout: read the registry, decide which versions should serve, then validate, load and swap them in."""
