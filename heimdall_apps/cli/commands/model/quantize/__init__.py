"""`heimdall model quantize`: make a network faster by computing with 8-bit integers."""
