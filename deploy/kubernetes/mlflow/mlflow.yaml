apiVersion: apps/v1
kind: Deployment
metadata:
  name: mlflow
  labels: { app.kubernetes.io/name: mlflow }
spec:
  replicas: 1
  strategy: { type: Recreate } # Only one process may write to its database file.
  selector:
    matchLabels: { app.kubernetes.io/name: mlflow }
  template:
    metadata:
      labels: { app.kubernetes.io/name: mlflow }
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10002
        runAsGroup: 10002
        fsGroup: 10002
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: mlflow
          image: heimdall-mlflow
          env:
            - { name: MLFLOW_SERVER_ENABLE_JOB_EXECUTION, value: "false" }
            - { name: MLFLOW_SERVER_ALLOWED_HOSTS, value: "mlflow,mlflow:*,mlflow.heimdall.svc,mlflow.heimdall.svc:*,localhost:*,127.0.0.1:*" }
          ports:
            - { name: http, containerPort: 5000 }
          readinessProbe:
            tcpSocket: { port: http }
            periodSeconds: 5
          livenessProbe:
            tcpSocket: { port: http }
            initialDelaySeconds: 60
            periodSeconds: 20
          resources:
            requests: { cpu: 250m, memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: mlflow }
        - name: tmp
          emptyDir: { sizeLimit: 8Gi } # It may copy a model here for each upload or download.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: mlflow
spec:
  accessModes: [ReadWriteOnce]
  resources: { requests: { storage: 10Gi } }
---
apiVersion: v1
kind: Service
metadata:
  name: mlflow
spec:
  selector: { app.kubernetes.io/name: mlflow }
  ports:
    - { name: http, port: 5000, targetPort: http }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: mlflow
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: mlflow }
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: heimdall-worker }
        - podSelector: # Whoever reaches MLflow can replace the model.
            matchLabels: { app.kubernetes.io/component: training }
      ports:
        - { port: 5000 }
