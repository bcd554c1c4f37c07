# For queues that clients declare: an abandoned one keeps events for an hour, and is then deleted.
apiVersion: rabbitmq.com/v1beta1
kind: Policy
metadata:
  name: heimdall-replies
spec:
  name: heimdall.replies
  pattern: ^(amq\.(gen|dyn)-|heimdall\.reply\.)
  applyTo: queues
  priority: 0
  definition:
    max-length-bytes: 134217728
    message-ttl: 3600000
    expires: 3600000
  rabbitmqClusterReference: { name: rabbitmq }
---
# A full queue of unrouted jobs refuses new ones, instead of dropping those that it has confirmed.
apiVersion: rabbitmq.com/v1beta1
kind: Policy
metadata:
  name: heimdall-unrouted
spec:
  name: heimdall.unrouted
  pattern: ^heimdall\.unrouted$
  applyTo: queues
  priority: 1
  definition:
    overflow: reject-publish
  rabbitmqClusterReference: { name: rabbitmq }
