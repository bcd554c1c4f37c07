apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: heimdall-acquisition
spec:
  vhost: /
  userReference: { name: heimdall-acquisition }
  permissions:
    configure: ^$
    write: ^heimdall\.iq$
    read: ^$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: heimdall-submitter
spec:
  vhost: /
  userReference: { name: heimdall-submitter }
  permissions:
    configure: ^(amq\.(gen|dyn)-.*|heimdall\.reply\.submitter\.[^.]+)$
    write: ^heimdall\.iq$
    read: ^(amq\.(gen|dyn)-.*|heimdall\.reply\.submitter\.[^.]+)$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: heimdall-client
spec:
  vhost: /
  userReference: { name: heimdall-client }
  permissions:
    configure: ^(amq\.(gen|dyn)-.*|heimdall\.reply\.client\.[^.]+)$
    write: ^(heimdall\.iq|amq\.(gen|dyn)-.*|heimdall\.reply\.client\.[^.]+)$
    read: ^(heimdall\.events|amq\.(gen|dyn)-.*|heimdall\.reply\.client\.[^.]+)$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: heimdall-worker
spec:
  vhost: /
  userReference: { name: heimdall-worker }
  permissions:
    configure: ^amq\.gen-.*$
    write: ^(amq\.default|heimdall\.(events|dead)|amq\.gen-.*)$
    read: ^(heimdall\.(inference|iq|control)|amq\.gen-.*)$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: heimdall-operator
spec:
  vhost: /
  userReference: { name: heimdall-operator }
  permissions:
    configure: ^(amq\.gen-.*|heimdall\.reply\.operator\.[^.]+)$
    write: ^(heimdall\.(iq|control)|amq\.gen-.*)$
    read: ^(heimdall\.(dead|dead\.too_large|unrouted|events)|amq\.gen-.*|heimdall\.reply\.operator\.[^.]+)$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: heimdall-replay
spec:
  vhost: /
  userReference: { name: heimdall-replay }
  permissions:
    configure: ^$
    write: ^heimdall\.iq$
    read: ^heimdall\.(dead|dead\.too_large|unrouted)$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: Permission
metadata:
  name: heimdall-monitor
spec:
  vhost: /
  userReference: { name: heimdall-monitor }
  permissions:
    configure: ^$
    write: ^$
    read: ^$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: TopicPermission
metadata:
  name: heimdall-worker-events
spec:
  vhost: /
  userReference: { name: heimdall-worker }
  permissions:
    exchange: heimdall.events
    write: ^localization\.(complete|failed)$
    read: ^$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: TopicPermission
metadata:
  name: heimdall-worker-control
spec:
  vhost: /
  userReference: { name: heimdall-worker }
  permissions:
    exchange: heimdall.control
    write: ^$
    read: ^worker\.[A-Za-z0-9_.-]+$
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: TopicPermission
metadata:
  name: heimdall-operator-control
spec:
  vhost: /
  userReference: { name: heimdall-operator }
  permissions:
    exchange: heimdall.control
    write: ^worker\.[A-Za-z0-9_.-]+$
    read: ^$
  rabbitmqClusterReference: { name: rabbitmq }
