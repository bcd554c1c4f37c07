"""The programs around the service: the `heimdall` command, the gateway, the map, the demo, and local servers."""

import heimdall  # noqa: F401 - it turns ONNX Runtime's telemetry off, which works only before that is imported
