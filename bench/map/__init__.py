"""What `heimdall map` costs in a real browser."""
