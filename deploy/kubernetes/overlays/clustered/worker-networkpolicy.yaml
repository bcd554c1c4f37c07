# Replaces the rules of the base: RabbitMQ over TLS, and Redis and MLflow anywhere. Limit the last rule
# to their addresses.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: heimdall-worker
spec:
  egress:
    - to:
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: kube-system }
      ports:
        - { port: 53, protocol: UDP }
        - { port: 53, protocol: TCP }
    - to:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: rabbitmq }
      ports:
        - { port: 5671 }
    - ports:
        - { port: 6379 }
        - { port: 26379 } # Sentinel
        - { port: 443 }
