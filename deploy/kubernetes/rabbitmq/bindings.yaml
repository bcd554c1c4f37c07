apiVersion: rabbitmq.com/v1beta1
kind: Binding
metadata:
  name: heimdall-inference
spec:
  source: heimdall.iq
  destination: heimdall.inference
  destinationType: queue
  routingKey: "localize"
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Binding
metadata:
  name: heimdall-dead
spec:
  source: heimdall.dead
  destination: heimdall.dead
  destinationType: queue
  routingKey: "dead"
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Binding
metadata:
  name: heimdall-dead-too-large
spec:
  source: heimdall.dead
  destination: heimdall.dead.too_large
  destinationType: queue
  routingKey: "too_large"
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Binding
metadata:
  name: heimdall-unrouted
spec:
  source: heimdall.unrouted
  destination: heimdall.unrouted
  destinationType: queue
  routingKey: ""
  rabbitmqClusterReference: { name: rabbitmq }
