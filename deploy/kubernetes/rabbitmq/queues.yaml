apiVersion: rabbitmq.com/v1beta1
kind: Queue
metadata:
  name: heimdall-inference
spec:
  name: heimdall.inference
  type: quorum
  durable: true
  arguments:
    x-max-length-bytes: 1073741824
    x-overflow: reject-publish
    x-delivery-limit: 100
    x-dead-letter-exchange: heimdall.dead
    x-dead-letter-routing-key: dead
    x-dead-letter-strategy: at-least-once
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Queue
metadata:
  name: heimdall-dead
spec:
  name: heimdall.dead
  type: quorum
  durable: true
  arguments:
    x-max-length-bytes: 268435456
    x-overflow: drop-head
    x-delivery-limit: 1000000
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Queue
metadata:
  name: heimdall-dead-too-large
spec:
  name: heimdall.dead.too_large
  type: quorum
  durable: true
  arguments:
    x-max-length-bytes: 268435456
    x-overflow: drop-head
    x-delivery-limit: 1000000
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Queue
metadata:
  name: heimdall-unrouted
spec:
  name: heimdall.unrouted
  type: quorum
  durable: true
  arguments:
    x-max-length-bytes: 268435456
    x-overflow: drop-head
    x-delivery-limit: 1000000
  rabbitmqClusterReference: { name: rabbitmq }
