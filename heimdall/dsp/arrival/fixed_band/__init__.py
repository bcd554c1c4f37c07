"""The estimator for bands that a contract fixes. It compares each receiver with one reference; see `correlator`."""
