"""Run ONNX models: the contract that describes a model, its input features, its session and its outputs."""
