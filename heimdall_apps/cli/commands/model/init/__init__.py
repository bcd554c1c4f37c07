"""`heimdall model init`: draft a contract from a graph."""
