apiVersion: v1
kind: ConfigMap
metadata:
  name: heimdall-worker
data:
  HEIMDALL_MODEL_NAME: heimdall
  HEIMDALL_QUEUE: heimdall.inference
  HEIMDALL_MLFLOW_TRACKING_URI: http://mlflow:5000
  HEIMDALL_CONTROL_USERS: operator
  HEIMDALL_DECLARE_TOPOLOGY: "false" # The topology operator declares it.
  HEIMDALL_MAX_BODY_BYTES: "4194304"
  HEIMDALL_MEMORY_BUDGET_BYTES: "1073741824"
  HEIMDALL_PROOF_MEMORY_BYTES: "2147483648" # Enough for a network of 800 MB, also in a single file.
  HEIMDALL_PROOF_TIMEOUT_S: "120"
  HEIMDALL_STATE_DIR: /var/lib/heimdall
  HEIMDALL_GRACE_S: "30"
  HEIMDALL_RELOAD_JITTER_S: "5"
