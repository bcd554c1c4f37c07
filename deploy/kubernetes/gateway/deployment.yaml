apiVersion: apps/v1
kind: Deployment
metadata:
  name: heimdall-gateway
  labels: { app.kubernetes.io/name: heimdall-gateway }
spec:
  # No `replicas`: the HorizontalPodAutoscaler sets them.
  minReadySeconds: 5
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: { app.kubernetes.io/name: heimdall-gateway }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: heimdall-gateway
        app.kubernetes.io/part-of: heimdall # The network policies of RabbitMQ and Redis admit it.
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # Otherwise a variable of the Service would look like the setting HEIMDALL_GATEWAY_PORT.
      terminationGracePeriodSeconds: 40 # preStop, and up to 25 s to finish open requests.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: heimdall-gateway }
      containers:
        - name: gateway
          image: heimdall-worker
          command: [heimdall, gateway]
          env:
            - name: RABBITMQ_PASSWORD
              valueFrom: { secretKeyRef: { name: heimdall-rabbitmq-client, key: password } }
            - name: REDIS_PASSWORD
              valueFrom: { secretKeyRef: { name: heimdall-redis, key: client } }
            - name: HEIMDALL_AMQP_URL
              value: amqp://client:$(RABBITMQ_PASSWORD)@rabbitmq:5672/
            - name: HEIMDALL_REDIS_URL
              value: redis://client:$(REDIS_PASSWORD)@redis:6379/0
            - name: HEIMDALL_GATEWAY_HOST
              value: 0.0.0.0
            - name: HEIMDALL_GATEWAY_PORT
              value: "8090"
            - name: HEIMDALL_GATEWAY_WORKER_URL
              value: http://heimdall-worker:8080
            - name: HEIMDALL_GATEWAY_TOKENS_FILE
              value: /etc/heimdall/tokens.toml
          ports:
            - { name: http, containerPort: 8090 }
          lifecycle:
            preStop: # Requests keep arriving until every node has removed the pod from the Service.
              exec: { command: [sleep, "5"] }
          startupProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 1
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
            requests: { cpu: 500m, memory: 256Mi }
            # 0.8 GiB for request bodies, of which a form needs up to three copies, and 0.8 GiB for two readers of
            # compressed files.
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: tokens, mountPath: /etc/heimdall, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: tokens
          secret: { secretName: heimdall-gateway, items: [{ key: tokens.toml, path: tokens.toml }] }
        - name: tmp # For uploaded files while they are read.
          emptyDir: { medium: Memory, sizeLimit: 256Mi }
