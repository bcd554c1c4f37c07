"""Load and run ONNX models: their files, their session, their outputs, and the jobs that they admit."""
