# Only the worker. Overlays add the services that it needs.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - serviceaccount.yaml
  - configmap.yaml
  - deployment.yaml
  - service.yaml
  - poddisruptionbudget.yaml
  - networkpolicy.yaml
  - scaledobject.yaml
images:
  - name: heimdall-worker
    newTag: 0.11.0
