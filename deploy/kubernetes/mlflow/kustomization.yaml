# The registry, with its artifacts on the same volume. To use an existing one, set HEIMDALL_MLFLOW_TRACKING_URI instead.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - mlflow.yaml
images:
  - name: heimdall-mlflow
    newTag: 0.11.0
