# KEDA scales the workers with the length of the queue. Unacknowledged jobs count too: otherwise the queue would look
# empty as soon as the workers have prefetched it, and they would be stopped while they compute.
# Needs KEDA 2.17 or later, for `fallback.behavior`.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: heimdall-worker
spec:
  scaleTargetRef:
    name: heimdall-worker
  minReplicaCount: 1
  maxReplicaCount: 10
  pollingInterval: 10
  cooldownPeriod: 300
  fallback: # While RabbitMQ's API does not answer.
    failureThreshold: 3
    replicas: 2
    behavior: currentReplicasIfHigher # A busy fleet keeps its size.
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          stabilizationWindowSeconds: 300
          policies:
            - { type: Pods, value: 1, periodSeconds: 60 }
  triggers:
    - type: rabbitmq
      metricType: AverageValue # KEDA 2.17.0 refuses `fallback` without it.
      metadata:
        protocol: http # Only the HTTP API counts unacknowledged messages.
        host: http://rabbitmq.heimdall.svc:15672 # KEDA runs in another namespace.
        vhostName: /
        queueName: heimdall.inference
        mode: QueueLength
        # A worker that keeps up holds a few jobs. An overloaded one may hold only 15, as jobs leave at their deadline.
        value: "8"
        excludeUnacknowledged: "false"
      authenticationRef:
        name: heimdall-rabbitmq-monitor
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: heimdall-rabbitmq-monitor
spec:
  secretTargetRef:
    - { parameter: username, name: heimdall-rabbitmq-monitor, key: username }
    - { parameter: password, name: heimdall-rabbitmq-monitor, key: password }
