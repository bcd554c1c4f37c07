# A component: `components: [../../gateway]` in an overlay adds gateways. docs/deployment.md describes the Secret and the
# metric that they need.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - deployment.yaml
  - service.yaml
  - horizontalpodautoscaler.yaml
  - poddisruptionbudget.yaml
  - networkpolicy.yaml
images:
  - name: heimdall-worker
    newTag: 0.11.0
# An overlay's namespace does not reach what is added on top of it. The user's own `namespace` still takes precedence.
patches:
  - target: { name: heimdall-gateway|heimdall-worker-pages }
    patch: '[{ "op": "add", "path": "/metadata/namespace", "value": "heimdall" }]'
