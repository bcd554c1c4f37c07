"""`heimdall dead`: read, replay, explain and drop dead letters."""
