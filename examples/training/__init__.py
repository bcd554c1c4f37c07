"""Train, export and evaluate the demo models that locate by received power."""
