apiVersion: rabbitmq.com/v1beta1
kind: RabbitmqCluster
metadata:
  name: rabbitmq
spec:
  replicas: 1
  image: rabbitmq:4.3-management-alpine
  persistence:
    storage: 20Gi
  resources:
    requests: { cpu: "1", memory: 4Gi }
    limits: { memory: 4Gi }
  rabbitmq:
    # As in deploy/rabbitmq/rabbitmq.conf, except wal_max_size_bytes, which may slow the elections of a cluster.
    additionalConfig: |
      vm_memory_high_watermark.relative = 0.6
      disk_free_limit.absolute = 2GB
      heartbeat = 10
      max_message_size = 8388608
      tcp_listen_options.send_timeout = 600000
      tcp_listen_options.backlog = 128
      tcp_listen_options.nodelay = true
      tcp_listen_options.linger.on = true
      tcp_listen_options.linger.timeout = 0
      tcp_listen_options.exit_on_close = false
