"""Write solvers for times of arrival as ONNX files."""
