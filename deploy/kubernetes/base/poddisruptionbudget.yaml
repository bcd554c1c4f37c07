apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: heimdall-worker
spec:
  maxUnavailable: 1 # Nodes can be drained even with a single worker, because no job is lost.
  unhealthyPodEvictionPolicy: AlwaysAllow # Paused workers are not ready, and must not block a drain.
  selector:
    matchLabels: { app.kubernetes.io/name: heimdall-worker }
