"""The solver: an ONNX graph that computes a position from times of arrival."""
