# A component: `components: [../../gpu]` in an overlay gives each worker one GPU. Its image has another name, so
# the overlay's `images` must also give the registry of heimdall-worker-gpu.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: deployment.yaml
  - path: configmap.yaml
images:
  - name: heimdall-worker
    newName: heimdall-worker-gpu
