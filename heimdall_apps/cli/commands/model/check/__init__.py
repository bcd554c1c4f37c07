"""`heimdall model check`: check whether a model can be served, and explain any problem."""
