apiVersion: rabbitmq.com/v1beta1
kind: RabbitmqCluster
metadata:
  name: rabbitmq
spec:
  replicas: 3
  tls:
    secretName: heimdall-rabbitmq-tls # tls.crt for rabbitmq and rabbitmq.heimdall.svc, tls.key
    caSecretName: heimdall-ca # ca.crt
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: { app.kubernetes.io/name: rabbitmq }
  resources:
    requests: { cpu: "2", memory: 8Gi }
    limits: { memory: 8Gi }
  rabbitmq:
    # Replaces the text in ../../rabbitmq/cluster.yaml. The topology operator may declare a queue before all nodes have
    # joined, so the last three lines let RabbitMQ add the missing members; it checks every minute.
    # Because of `caSecretName`, RabbitMQ would demand client certificates. The first line lets a password suffice.
    # RabbitMQ 4.3 keeps a lost node's jobs for `consumer_disconnected_timeout`, by default 60 s, in case the node
    # returns. Its workers have reconnected elsewhere by then, and a job that is delivered twice gets the same outcome.
    additionalConfig: |
      ssl_options.fail_if_no_peer_cert = false
      vm_memory_high_watermark.relative = 0.6
      disk_free_limit.absolute = 2GB
      heartbeat = 10
      net_ticktime = 10
      consumer_disconnected_timeout = 5000
      max_message_size = 8388608
      tcp_listen_options.send_timeout = 600000
      tcp_listen_options.backlog = 128
      tcp_listen_options.nodelay = true
      tcp_listen_options.linger.on = true
      tcp_listen_options.linger.timeout = 0
      tcp_listen_options.exit_on_close = false
      quorum_queue.continuous_membership_reconciliation.enabled = true
      quorum_queue.continuous_membership_reconciliation.target_group_size = 3
      quorum_queue.continuous_membership_reconciliation.interval = 60000
