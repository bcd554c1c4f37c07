apiVersion: apps/v1
kind: Deployment
metadata:
  name: heimdall-worker
  labels: { app.kubernetes.io/name: heimdall-worker }
spec:
  # No `replicas`: the ScaledObject sets them.
  minReadySeconds: 5
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: { app.kubernetes.io/name: heimdall-worker }
  template:
    metadata:
      labels: { app.kubernetes.io/name: heimdall-worker }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8080"
        prometheus.io/path: /metrics
    spec:
      serviceAccountName: heimdall-worker
      automountServiceAccountToken: false
      enableServiceLinks: false # Otherwise variables such as HEIMDALL_WORKER_PORT would look like settings.
      terminationGracePeriodSeconds: 45 # Longer than HEIMDALL_GRACE_S, so that the worker can drain.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: heimdall-worker }
      containers:
        - name: worker
          image: heimdall-worker
          envFrom:
            - configMapRef: { name: heimdall-worker }
          env:
            - name: RABBITMQ_PASSWORD
              valueFrom: { secretKeyRef: { name: heimdall-rabbitmq-worker, key: password } }
            - name: REDIS_PASSWORD
              valueFrom: { secretKeyRef: { name: heimdall-redis, key: worker } }
            - name: HEIMDALL_AMQP_URL
              value: amqp://worker:$(RABBITMQ_PASSWORD)@rabbitmq:5672/
            - name: HEIMDALL_REDIS_URL
              value: redis://worker:$(REDIS_PASSWORD)@redis:6379/0
          ports:
            - { name: http, containerPort: 8080 }
          # Not /health/startup, which waits for the dependencies: a worker must not be restarted because they are down.
          startupProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: { path: /health/ready, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          resources:
            requests: { cpu: "1", memory: 2Gi }
            # HEIMDALL_MEMORY_BUDGET_BYTES + HEIMDALL_PROOF_MEMORY_BYTES + the program, and three networks of 800 MB.
            # There is no CPU limit, because a throttled event loop misses heartbeats.
            limits: { memory: 6Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: state, mountPath: /var/lib/heimdall }
      volumes:
        - name: tmp
          emptyDir: { sizeLimit: 2Gi }
        - name: state # Survives a restart of the container, which can then serve the last version without the registry.
          emptyDir: { sizeLimit: 16Gi } # Six packed networks of 800 MB: three roles, their successor, and two spare.
