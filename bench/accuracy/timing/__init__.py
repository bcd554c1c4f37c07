"""The accuracy of models by time of arrival, and the faults that they detect."""
