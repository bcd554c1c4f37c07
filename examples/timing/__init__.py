"""Export ONNX models that compute a transmitter's position from times of arrival."""
