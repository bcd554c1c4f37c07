"""The trial of a candidate version: compare it with production on the same jobs, and keep the record."""
