"""Evaluate the accuracy of a served model with labelled recordings through the queue."""
