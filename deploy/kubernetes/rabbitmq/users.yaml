# Names and passwords are in Secrets: see docs/deployment.md. The cluster operator creates the administrator.
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: heimdall-acquisition
spec:
  importCredentialsSecret: { name: heimdall-rabbitmq-acquisition }
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: heimdall-submitter
spec:
  importCredentialsSecret: { name: heimdall-rabbitmq-submitter }
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: heimdall-client
spec:
  importCredentialsSecret: { name: heimdall-rabbitmq-client }
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: heimdall-worker
spec:
  importCredentialsSecret: { name: heimdall-rabbitmq-worker }
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: heimdall-operator
spec:
  tags: [monitoring]
  importCredentialsSecret: { name: heimdall-rabbitmq-operator }
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: heimdall-replay
spec:
  importCredentialsSecret: { name: heimdall-rabbitmq-replay }
  rabbitmqClusterReference: { name: rabbitmq }
---
apiVersion: rabbitmq.com/v1beta1
kind: User
metadata:
  name: heimdall-monitor
spec:
  tags: [management]
  importCredentialsSecret: { name: heimdall-rabbitmq-monitor }
  rabbitmqClusterReference: { name: rabbitmq }
