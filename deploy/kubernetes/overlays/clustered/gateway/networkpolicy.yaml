# Replaces the outgoing rules of the component: RabbitMQ over TLS, and Redis anywhere. Limit its rule to its address.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: heimdall-gateway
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
    - to:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: heimdall-worker }
      ports:
        - { port: 8080 }
    - ports:
        - { port: 6379 }
        - { port: 26379 } # Sentinel
