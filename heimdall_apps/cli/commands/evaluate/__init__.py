"""`heimdall evaluate`: measure the accuracy of a model on labelled recordings."""
