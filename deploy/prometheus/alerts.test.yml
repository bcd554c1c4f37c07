# Run by `promtool test rules alerts.test.yml`: each alert is quiet while all is well, and fires when it should.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: HeimdallJobsWait
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_queue_age_seconds_bucket{job="heimdall-worker",instance="w:8080",le="0.1"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_queue_age_seconds_bucket{job="heimdall-worker",instance="w:8080",le="0.5"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_queue_age_seconds_bucket{job="heimdall-worker",instance="w:8080",le="5.0"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_queue_age_seconds_bucket{job="heimdall-worker",instance="w:8080",le="30.0"}'
        values: 0+60x60
      - series: 'heimdall_queue_age_seconds_bucket{job="heimdall-worker",instance="w:8080",le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallJobsWait, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallJobsWait
        exp_alerts:
          - exp_labels: { severity: warning, queue: heimdall.inference }
            exp_annotations:
              summary: Jobs wait more than 5 s in the queue heimdall.inference (95th percentile).
              runbook: docs/runbook.md#heimdalljobswait
  - name: a backlog of 90 s does not fire HeimdallJobsWait afterwards
    interval: 30s
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_queue_age_seconds_bucket{job="heimdall-worker",instance="w:8080",le="5.0"}'
        values: 0+30x20 600 600+30x40
      - series: 'heimdall_queue_age_seconds_bucket{job="heimdall-worker",instance="w:8080",le="30.0"}'
        values: 0+30x20 3600 6600 9630+30x39
      - series: 'heimdall_queue_age_seconds_bucket{job="heimdall-worker",instance="w:8080",le="+Inf"}'
        values: 0+30x20 3600 6600 9630+30x39
    alert_rule_test:
      - { eval_time: 15m, alertname: HeimdallJobsWait, exp_alerts: [] }
      - { eval_time: 16m, alertname: HeimdallJobsWait, exp_alerts: [] }
  - name: jobs that wait at their publisher do not fire HeimdallJobsWait
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x20
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x20
      - series: 'rabbitmq_detailed_queue_messages{queue="heimdall.inference"}'
        values: 1x20
      - series: 'heimdall_queue_age_seconds_bucket{instance="w:8080",le="30.0"}'
        values: 0x20
      - series: 'heimdall_queue_age_seconds_bucket{instance="w:8080",le="+Inf"}'
        values: 0+60x20
    alert_rule_test:
      - { eval_time: 15m, alertname: HeimdallJobsWait, exp_alerts: [] }
  - name: HeimdallQueueGrows
    interval: 1m
    input_series:
      - series: 'rabbitmq_detailed_queue_messages{queue="heimdall.inference"}'
        values: 1100x60
      - series: 'rabbitmq_detailed_queue_messages_ready{queue="heimdall.inference"}'
        values: 900x20 1100x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallQueueGrows, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallQueueGrows
        exp_alerts:
          - exp_labels: { severity: warning, queue: heimdall.inference }
            exp_annotations:
              summary: Over 1000 jobs are waiting in the queue heimdall.inference.
              runbook: docs/runbook.md#heimdallqueuegrows
  - name: HeimdallQueueNearlyFull
    interval: 1m
    input_series:
      - series: 'rabbitmq_detailed_queue_messages{queue="heimdall.inference"}'
        values: 1100x60
      - series: 'rabbitmq_detailed_queue_messages_bytes{queue="heimdall.inference"}'
        values: 800000000x20 900000000x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallQueueNearlyFull, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallQueueNearlyFull
        exp_alerts:
          - exp_labels: { severity: critical, queue: heimdall.inference }
            exp_annotations:
              summary: The queue heimdall.inference is over 80 % full, by bytes. A full queue refuses new jobs.
              runbook: docs/runbook.md#heimdallqueuenearlyfull
  - name: HeimdallNoQueueMetrics
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'rabbitmq_detailed_queue_messages{queue="heimdall.inference"}'
        values: 0x20 _x40
      - series: 'rabbitmq_detailed_queue_messages{queue="heimdall.dead"}'
        values: 0x60
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallNoQueueMetrics, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallNoQueueMetrics
        exp_alerts:
          - exp_labels: { severity: warning, queue: heimdall.inference }
            exp_annotations:
              summary: Prometheus has no metrics for the queue heimdall.inference, so no queue alert can fire.
              runbook: docs/runbook.md#heimdallnoqueuemetrics
  - name: HeimdallUnrouted
    interval: 1m
    input_series:
      - series: 'rabbitmq_detailed_queue_messages{queue="heimdall.unrouted"}'
        values: 0x20 1x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallUnrouted, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallUnrouted
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Jobs were published with a routing key that no worker serves. They are in heimdall.unrouted.
              runbook: docs/runbook.md#heimdallunrouted
  - name: HeimdallDeadLetters
    interval: 1m
    input_series:
      - series: 'heimdall_dead_letters_total{job="heimdall-worker",instance="w:8080",code="malformed_iq"}'
        values: 0x20 1x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallDeadLetters, exp_alerts: [] }
      - eval_time: 25m
        alertname: HeimdallDeadLetters
        exp_alerts:
          - exp_labels: { severity: warning, code: malformed_iq }
            exp_annotations:
              summary: Jobs were dead-lettered with the error code malformed_iq.
              runbook: docs/runbook.md#heimdalldeadletters
  - name: HeimdallJobCrashesWorker
    interval: 1m
    input_series:
      - series: 'heimdall_dead_letters_total{job="heimdall-worker",instance="w:8080",code="crashes_worker"}'
        values: 0x20 1x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallJobCrashesWorker, exp_alerts: [] }
      - eval_time: 25m
        alertname: HeimdallJobCrashesWorker
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: A job crashed workers four times, and was dead-lettered. Keep it for a bug report.
              runbook: docs/runbook.md#heimdalljobcrashesworker
  - name: HeimdallDeadLetterQueueFills
    interval: 1m
    input_series:
      - series: 'rabbitmq_detailed_queue_messages{queue="heimdall.dead"}'
        values: 3x60
      - series: 'rabbitmq_detailed_queue_messages_bytes{queue="heimdall.dead.too_large"}'
        values: 200000000x20 220000000x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallDeadLetterQueueFills, exp_alerts: [] }
      - eval_time: 25m
        alertname: HeimdallDeadLetterQueueFills
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: A dead-letter queue holds over 1000 jobs, or is over 80 % full. When full, it loses letters.
              runbook: docs/runbook.md#heimdalldeadletterqueuefills
  - name: HeimdallErrors
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_jobs_total{job="heimdall-worker",instance="w:8080",outcome="result"}'
        values: 0+60x60
      - series: 'heimdall_jobs_total{job="heimdall-worker",instance="w:8080",outcome="error"}'
        values: 0+6x20 120+60x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallErrors, exp_alerts: [] }
      - eval_time: 50m
        alertname: HeimdallErrors
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Over a fifth of the jobs end with an error.
              runbook: docs/runbook.md#heimdallerrors
  - name: HeimdallErrors on a quiet channel
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_jobs_total{job="heimdall-worker",instance="w:8080",outcome="error"}'
        values: 0+60x60
      - series: 'heimdall_errors_total{job="heimdall-worker",instance="w:8080",code="no_common_signal"}'
        values: 0+60x60
    alert_rule_test:
      - { eval_time: 50m, alertname: HeimdallErrors, exp_alerts: [] }
  - name: HeimdallSlow, without a backlog
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="0.5"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="30.0"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="+Inf"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="normal",le="0.5"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="normal",le="30.0"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="normal",le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallSlow, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallSlow
        exp_alerts:
          - exp_labels: { severity: warning, instance: "w:8080", priority: urgent }
            exp_annotations:
              summary: Jobs with the priority urgent take more than 0.5 s (95th percentile) on w:8080.
              runbook: docs/runbook.md#heimdallslow
          - exp_labels: { severity: warning, instance: "w:8080", priority: normal }
            exp_annotations:
              summary: Jobs with the priority normal take more than 0.5 s (95th percentile) on w:8080.
              runbook: docs/runbook.md#heimdallslow
  - name: HeimdallSlow, in a backlog that urgent jobs overtake
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="0.5"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="30.0"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="+Inf"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="normal",le="0.5"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="normal",le="30.0"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="normal",le="+Inf"}'
        values: 0+60x60
      - series: 'heimdall_priority_queue_age_seconds_bucket{instance="w:8080",priority="normal",le="1.0"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_priority_queue_age_seconds_bucket{instance="w:8080",priority="normal",le="100.0"}'
        values: 0+60x60
      - series: 'heimdall_priority_queue_age_seconds_bucket{instance="w:8080",priority="normal",le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallSlow, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallSlow
        exp_alerts: []
  - name: HeimdallSlow, in a backlog that urgent jobs cannot overtake
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="0.5"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="30.0"}'
        values: 0+60x60
      - series: 'heimdall_priority_job_seconds_bucket{instance="w:8080",priority="urgent",le="+Inf"}'
        values: 0+60x60
      - series: 'heimdall_priority_queue_age_seconds_bucket{instance="w:8080",priority="urgent",le="1.0"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_priority_queue_age_seconds_bucket{instance="w:8080",priority="urgent",le="100.0"}'
        values: 0+60x60
      - series: 'heimdall_priority_queue_age_seconds_bucket{instance="w:8080",priority="urgent",le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallSlow, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallSlow
        exp_alerts:
          - exp_labels: { severity: warning, instance: "w:8080", priority: urgent }
            exp_annotations:
              summary: Jobs with the priority urgent take more than 0.5 s (95th percentile) on w:8080.
              runbook: docs/runbook.md#heimdallslow
  - name: HeimdallBrokerAlarm
    interval: 1m
    input_series:
      - series: 'rabbitmq_alarms_free_disk_space_watermark{instance="a:15692"}'
        values: 0x10 1x10
      - series: 'rabbitmq_alarms_memory_used_watermark{instance="a:15692"}'
        values: 0x20
      - series: 'rabbitmq_alarms_memory_used_watermark{instance="b:15692"}'
        values: 0x10 1x10
    alert_rule_test:
      - { eval_time: 10m, alertname: HeimdallBrokerAlarm, exp_alerts: [] }
      - eval_time: 14m
        alertname: HeimdallBrokerAlarm
        exp_alerts:
          - exp_labels: { severity: critical, instance: "a:15692", resource: disk }
            exp_annotations:
              summary: RabbitMQ at a:15692 has a disk alarm, and blocks all jobs and replies.
              runbook: docs/runbook.md#heimdallbrokeralarm
          - exp_labels: { severity: critical, instance: "b:15692", resource: memory }
            exp_annotations:
              summary: RabbitMQ at b:15692 has a memory alarm, and blocks all jobs and replies.
              runbook: docs/runbook.md#heimdallbrokeralarm
  - name: HeimdallWorkerSlow
    interval: 15s
    input_series:
      - series: 'heimdall_standing_aside{instance="slow:8080"}'
        values: 0x40 1x9 0 1x9 0 1x19
      - series: 'heimdall_standing_aside{instance="briefly:8080"}'
        values: 0x60 1x3 0x20
    alert_rule_test:
      - { eval_time: 10m, alertname: HeimdallWorkerSlow, exp_alerts: [] }
      - eval_time: 17m
        alertname: HeimdallWorkerSlow
        exp_alerts:
          - exp_labels: { severity: warning, instance: "slow:8080" }
            exp_annotations:
              summary: slow:8080 is much slower than the other workers of its queue.
              runbook: docs/runbook.md#heimdallworkerslow
  - name: HeimdallOverloaded
    interval: 15s
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_deliveries_total{instance="w:8080"}'
        values: 0+150x200
      - series: 'heimdall_shed_jobs_total{instance="w:8080"}'
        values: 0x20 80x40 130+50x100
    alert_rule_test:
      - { eval_time: 8m, alertname: HeimdallOverloaded, exp_alerts: [] }
      - eval_time: 22m
        alertname: HeimdallOverloaded
        exp_alerts:
          - exp_labels: { severity: critical, queue: heimdall.inference }
            exp_annotations:
              summary: The workers of heimdall.inference give up over 1 % of the jobs, because they cannot answer in time. Add workers.
              runbook: docs/runbook.md#heimdalloverloaded
  - name: jobs that arrive expired fire HeimdallOverloaded only behind a backlog
    interval: 15s
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x100
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x100
      - series: 'heimdall_deliveries_total{instance="w:8080"}'
        values: 0+150x100
      - series: 'heimdall_errors_total{instance="w:8080",code="expired"}'
        values: 0+10x100
      - series: 'rabbitmq_detailed_queue_messages_ready{queue="heimdall.inference"}'
        values: 0x40 500x60
    alert_rule_test:
      - { eval_time: 8m, alertname: HeimdallOverloaded, exp_alerts: [] }
      - eval_time: 16m
        alertname: HeimdallOverloaded
        exp_alerts:
          - exp_labels: { severity: critical, queue: heimdall.inference }
            exp_annotations:
              summary: The workers of heimdall.inference give up over 1 % of the jobs, because they cannot answer in time. Add workers.
              runbook: docs/runbook.md#heimdalloverloaded
  - name: HeimdallEventLoopLags
    interval: 1m
    input_series:
      - series: 'heimdall_event_loop_lag_seconds_bucket{job="heimdall-worker",instance="w:8080",le="0.1"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_event_loop_lag_seconds_bucket{job="heimdall-worker",instance="w:8080",le="0.5"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_event_loop_lag_seconds_bucket{job="heimdall-worker",instance="w:8080",le="5.0"}'
        values: 0+60x20 1200x40
      - series: 'heimdall_event_loop_lag_seconds_bucket{job="heimdall-worker",instance="w:8080",le="30.0"}'
        values: 0+60x60
      - series: 'heimdall_event_loop_lag_seconds_bucket{job="heimdall-worker",instance="w:8080",le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallEventLoopLags, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallEventLoopLags
        exp_alerts:
          - exp_labels: { severity: critical, instance: "w:8080" }
            exp_annotations:
              summary: The event loop of w:8080 lags by more than 0.5 s, so heartbeats may be missed.
              runbook: docs/runbook.md#heimdalleventlooplags
  - name: HeimdallNoWorker
    interval: 1m
    input_series:
      - series: 'up{job="heimdall-worker",instance="w:8080"}'
        values: 1x20 0x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallNoWorker, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallNoWorker
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: Prometheus cannot reach any worker. Jobs may be piling up.
              runbook: docs/runbook.md#heimdallnoworker
  - name: HeimdallWorkerDown
    interval: 1m
    input_series:
      - series: 'up{job="heimdall-worker",instance="w:8080"}'
        values: 1x20 0x40
      - series: 'up{job="heimdall-worker",instance="v:8080"}'
        values: 1x60
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallWorkerDown, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallWorkerDown
        exp_alerts:
          - exp_labels: { severity: warning, job: heimdall-worker, instance: "w:8080" }
            exp_annotations:
              summary: Prometheus cannot reach the worker w:8080.
              runbook: docs/runbook.md#heimdallworkerdown
  - name: HeimdallProcessLeftOut
    interval: 1m
    input_series:
      - series: 'heimdall_process_up{instance="w:8080",worker="w-1"}' # A restart, and then a lasting fault.
        values: 1x4 0 1x14 0x10
      - series: 'heimdall_process_up{instance="w:8080",worker="w-2"}'
        values: 1x31
    alert_rule_test:
      - { eval_time: 5m, alertname: HeimdallProcessLeftOut, exp_alerts: [] }
      - eval_time: 25m
        alertname: HeimdallProcessLeftOut
        exp_alerts:
          - exp_labels: { severity: warning, instance: "w:8080", worker: w-1 }
            exp_annotations:
              summary: The metrics of w:8080 lack its process w-1.
              runbook: docs/runbook.md#heimdallprocessleftout
  - name: HeimdallNobodyConsumes
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_consuming{job="heimdall-worker",instance="w:8080"}'
        values: 1x20 0x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallNobodyConsumes, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallNobodyConsumes
        exp_alerts:
          - exp_labels: { severity: critical, queue: heimdall.inference }
            exp_annotations:
              summary: No worker is consuming the queue heimdall.inference. Each worker's /health/ready gives the reason.
              runbook: docs/runbook.md#heimdallnobodyconsumes
  - name: HeimdallWorkerDoesNotConsume, one of two, then both
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="v:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="v:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_consuming{job="heimdall-worker",instance="v:8080"}'
        values: 1x40 0x20
      - series: 'heimdall_consuming{job="heimdall-worker",instance="w:8080"}'
        values: 1x20 0x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallWorkerDoesNotConsume, exp_alerts: [] }
      - { eval_time: 29m, alertname: HeimdallWorkerDoesNotConsume, exp_alerts: [] }
      - eval_time: 35m
        alertname: HeimdallWorkerDoesNotConsume
        exp_alerts:
          - exp_labels: { severity: warning, instance: "w:8080", queue: heimdall.inference }
            exp_annotations:
              summary: w:8080 is not consuming jobs, while other workers are. Its /health/ready gives the reason.
              runbook: docs/runbook.md#heimdallworkerdoesnotconsume
      - { eval_time: 35m, alertname: HeimdallNobodyConsumes, exp_alerts: [] }
      - { eval_time: 55m, alertname: HeimdallWorkerDoesNotConsume, exp_alerts: [] }
  - name: HeimdallStoreDown
    interval: 1m
    input_series:
      - series: 'heimdall_store_up{job="heimdall-worker",instance="w:8080"}'
        values: 1x20 0x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallStoreDown, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallStoreDown
        exp_alerts:
          - exp_labels: { severity: critical, instance: "w:8080" }
            exp_annotations:
              summary: w:8080 cannot write to Redis, and has stopped consuming jobs until it can.
              runbook: docs/runbook.md#heimdallstoredown
  - name: HeimdallWorkerStalled
    interval: 15s
    input_series:
      - series: 'heimdall_stalled{instance="w:8080"}' # One short stall, then one that reconnects interrupt.
        values: 0x11 1 0x26 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0 1 1 0
    alert_rule_test:
      - { eval_time: 6m, alertname: HeimdallWorkerStalled, exp_alerts: [] }
      - eval_time: 14m
        alertname: HeimdallWorkerStalled
        exp_alerts:
          - exp_labels: { severity: critical, instance: "w:8080" }
            exp_annotations:
              summary: w:8080 holds jobs, but makes no progress on them.
              runbook: docs/runbook.md#heimdallworkerstalled
  - name: HeimdallMessagesGivenUp
    interval: 1m
    input_series:
      - series: 'heimdall_messages_given_up_total{instance="w:8080"}'
        values: 0x20 5x10
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallMessagesGivenUp, exp_alerts: [] }
      - eval_time: 23m
        alertname: HeimdallMessagesGivenUp
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Replies or events were dropped, because the broker never confirmed them. The results are in Redis.
              runbook: docs/runbook.md#heimdallmessagesgivenup
  - name: HeimdallMessagesRefused
    interval: 1m
    input_series:
      - series: 'heimdall_refused_messages_total{instance="w:8080",message="dead_letter"}'
        values: 0x20 1x10
      - series: 'heimdall_refused_messages_total{instance="w:8080",message="reply"}'
        values: 0x30
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallMessagesRefused, exp_alerts: [] }
      - eval_time: 23m
        alertname: HeimdallMessagesRefused
        exp_alerts:
          - exp_labels: { severity: warning, message: dead_letter }
            exp_annotations:
              summary: "The broker refuses messages of the kind dead_letter. The jobs' outcomes are in Redis."
              runbook: docs/runbook.md#heimdallmessagesrefused
  - name: HeimdallResultsExpireEarly
    interval: 1m
    input_series:
      - series: 'heimdall_result_ttl_seconds{instance="a"}'
        values: 3600x20
      - series: 'heimdall_result_lifetime_seconds{instance="a"}'
        values: 3600x10 40x9
    alert_rule_test:
      - { eval_time: 10m, alertname: HeimdallResultsExpireEarly, exp_alerts: [] }
      - eval_time: 15m
        alertname: HeimdallResultsExpireEarly
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: "Redis is too small for the rate of jobs: some results are kept for only 40 s."
              runbook: docs/runbook.md#heimdallresultsexpireearly
  - name: HeimdallReconnects
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{job="heimdall-worker",instance="w:8080",worker="w"}'
        values: 1x60
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x60
      - series: 'heimdall_broker_connects_total{job="heimdall-worker",instance="w:8080"}'
        values: 1x20 1+2x40
      # Two processes, each of which reconnects four times.
      - series: 'heimdall_worker_info{job="heimdall-worker",instance="v:8080",worker="v-1"}'
        values: 1x60
      - series: 'heimdall_assignment_info{instance="v:8080",queue="heimdall.inference"}'
        values: 1x60
      - series: 'heimdall_worker_info{job="heimdall-worker",instance="v:8080",worker="v-2"}'
        values: 1x60
      - series: 'heimdall_broker_connects_total{job="heimdall-worker",instance="v:8080"}'
        values: 2x26 10x34
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallReconnects, exp_alerts: [] }
      - eval_time: 30m
        alertname: HeimdallReconnects
        exp_alerts:
          - exp_labels: { severity: warning, instance: "w:8080" }
            exp_annotations:
              summary: w:8080 keeps losing its connection to RabbitMQ.
              runbook: docs/runbook.md#heimdallreconnects
  - name: HeimdallModelSwapFails
    interval: 1m
    input_series:
      - series: 'heimdall_model_swaps_total{job="heimdall-worker",instance="w:8080",result="failed"}'
        values: 0x20 1x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallModelSwapFails, exp_alerts: [] }
      - eval_time: 25m
        alertname: HeimdallModelSwapFails
        exp_alerts:
          - exp_labels: { severity: warning, instance: "w:8080" }
            exp_annotations:
              summary: "w:8080 could not read the registry or load a model version. The log event model.swap_failed gives the reason."
              runbook: docs/runbook.md#heimdallmodelswapfails
  - name: HeimdallRollback
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_model_rollbacks_total{job="heimdall-worker",instance="w:8080",alias="canary"}'
        values: 0x20 1x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallRollback, exp_alerts: [] }
      - eval_time: 25m
        alertname: HeimdallRollback
        exp_alerts:
          - exp_labels: { severity: critical, alias: canary }
            exp_annotations:
              summary: A canary version was marked as failed.
              runbook: docs/runbook.md#heimdallrollback
  - name: HeimdallVersionsDiffer
    interval: 1m
    input_series:
      - series: 'heimdall_model_info{job="heimdall-worker",instance="v:8080",name="heimdall",version="1",alias="production"}'
        values: 1x60
      - series: 'heimdall_model_info{job="heimdall-worker",instance="w:8080",name="heimdall",version="1",alias="production"}'
        values: 1x20 _x40
      - series: 'heimdall_model_info{job="heimdall-worker",instance="w:8080",name="heimdall",version="2",alias="production"}'
        values: _x20 1x40
      # Another model has versions of its own.
      - series: 'heimdall_model_info{job="heimdall-worker",instance="x:8080",name="uhf",version="7",alias="production"}'
        values: 1x60
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallVersionsDiffer, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallVersionsDiffer
        exp_alerts:
          - exp_labels: { severity: warning, name: heimdall }
            exp_annotations:
              summary: Workers serve different production versions of heimdall.
              runbook: docs/runbook.md#heimdallversionsdiffer
  - name: HeimdallRepliesUndeliverable
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x60
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x60
      - series: 'heimdall_undeliverable_replies_total{job="heimdall-worker",instance="w:8080"}'
        values: 0x20 0+5x40
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallRepliesUndeliverable, exp_alerts: [] }
      - eval_time: 35m
        alertname: HeimdallRepliesUndeliverable
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations:
              summary: Clients disconnect before their replies arrive. The results are in Redis.
              runbook: docs/runbook.md#heimdallrepliesundeliverable
  - name: HeimdallFixesDoubtful
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_samples_total{job="heimdall-worker",instance="w:8080",version="1"}'
        values: 0+10x80
      - series: 'heimdall_flags_total{job="heimdall-worker",instance="w:8080",flag="inconsistent"}'
        values: 0+1x20 20+5x60
      - series: 'heimdall_flags_total{job="heimdall-worker",instance="w:8080",flag="unfamiliar"}'
        values: 0+1x80
      - series: 'heimdall_flags_total{job="heimdall-worker",instance="w:8080",flag="stale"}'
        values: 0+9x80
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallFixesDoubtful, exp_alerts: [] }
      - eval_time: 50m
        alertname: HeimdallFixesDoubtful
        exp_alerts:
          - exp_labels: { severity: warning, flag: inconsistent }
            exp_annotations:
              summary: Over a fifth of the fixes have the quality flag inconsistent.
              runbook: docs/runbook.md#heimdallfixesdoubtful
  - name: HeimdallRegistryNotServed
    interval: 1m
    input_series:
      - series: 'heimdall_registry_differs{job="heimdall-worker",instance="w:8080"}'
        values: 0x20 1x40
    alert_rule_test:
      - { eval_time: 21m, alertname: HeimdallRegistryNotServed, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallRegistryNotServed
        exp_alerts:
          - exp_labels: { severity: warning, instance: "w:8080" }
            exp_annotations:
              summary: w:8080 does not serve the model versions that the registry specifies.
              runbook: docs/runbook.md#heimdallregistrynotserved
  - name: HeimdallBeaconsMissed
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_truth_error_meters_count{job="heimdall-worker",instance="w:8080",version="1"}'
        values: 0+20x150
      - series: 'heimdall_truth_covered_total{job="heimdall-worker",instance="w:8080",version="1"}'
        values: 0+19x60 1150+10x90
      - series: 'heimdall_truth_error_meters_count{job="heimdall-worker",instance="w:8080",version="2"}'
        values: 0+0.2x150
      - series: 'heimdall_truth_covered_total{job="heimdall-worker",instance="w:8080",version="2"}'
        values: 0x150
    alert_rule_test:
      - { eval_time: 60m, alertname: HeimdallBeaconsMissed, exp_alerts: [] }
      - eval_time: 120m
        alertname: HeimdallBeaconsMissed
        exp_alerts:
          - exp_labels: { severity: warning, version: "1" }
            exp_annotations:
              summary: The 95 % ellipses of version 1 miss the beacon's true position in over a fifth of the fixes.
              runbook: docs/runbook.md#heimdallbeaconsmissed
  - name: HeimdallRefusalsAfterSwap
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_jobs_total{instance="w:8080"}'
        values: 0+100x130
      - series: 'heimdall_model_info{instance="w:8080",name="heimdall",alias="production",version="1"}'
        values: 1x100 stale
      - series: 'heimdall_model_info{instance="w:8080",name="heimdall",alias="production",version="2"}'
        values: _x100 1x30
      - series: 'heimdall_errors_total{instance="w:8080",code="receiver_mismatch"}'
        values: 0+10x100 1040+40x29
    alert_rule_test:
      - { eval_time: 99m, alertname: HeimdallRefusalsAfterSwap, exp_alerts: [] }
      - eval_time: 105m
        alertname: HeimdallRefusalsAfterSwap
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "More jobs have been rejected since the production version changed."
              runbook: docs/runbook.md#heimdallrefusalsafterswap
  - name: HeimdallRefusalsAfterSwap, with as many refusals as before
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_jobs_total{instance="w:8080"}'
        values: 0+100x130
      - series: 'heimdall_model_info{instance="w:8080",name="heimdall",alias="production",version="1"}'
        values: 1x100 stale
      - series: 'heimdall_model_info{instance="w:8080",name="heimdall",alias="production",version="2"}'
        values: _x100 1x30
      - series: 'heimdall_errors_total{instance="w:8080",code="receiver_mismatch"}'
        values: 0+10x130
    alert_rule_test:
      - { eval_time: 105m, alertname: HeimdallRefusalsAfterSwap, exp_alerts: [] }
  - name: HeimdallRefusalsAfterSwap, without a swap
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_jobs_total{instance="w:8080"}'
        values: 0+100x130
      - series: 'heimdall_model_info{instance="w:8080",name="heimdall",alias="production",version="1"}'
        values: 1x130
      - series: 'heimdall_errors_total{instance="w:8080",code="receiver_mismatch"}'
        values: 0x100 40+40x29
    alert_rule_test:
      - { eval_time: 105m, alertname: HeimdallRefusalsAfterSwap, exp_alerts: [] }
  - name: HeimdallBeaconSilent
    interval: 1m
    input_series:
      - series: 'heimdall_assignment_info{instance="w:8080",name="uhf",queue="heimdall.inference"}'
        values: 1x20 stale
      - series: 'heimdall_assignment_info{instance="v:8080",name="vhf",queue="heimdall.inference.vhf"}'
        values: 1x60
      - series: 'heimdall_beacon_last_fix_timestamp_seconds{instance="w:8080",publisher="tower"}'
        values: 0+60x20 stale
      - series: 'heimdall_beacon_last_fix_timestamp_seconds{instance="v:8080",publisher="tower"}'
        values: 0+60x60
      - series: 'heimdall_beacon_last_fix_timestamp_seconds{instance="v:8080",publisher="roof"}'
        values: 0+60x60
    alert_rule_test:
      - { eval_time: 45m, alertname: HeimdallBeaconSilent, exp_alerts: [] }
      - eval_time: 55m
        alertname: HeimdallBeaconSilent
        exp_alerts:
          - exp_labels: { severity: warning, name: uhf, publisher: tower }
            exp_annotations:
              summary: "The beacon of tower has given no fix for half an hour."
              runbook: docs/runbook.md#heimdallbeaconsilent
  - name: HeimdallBeaconsUnscored
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_truth_jobs_total{instance="w:8080",result="scored"}'
        values: 0+9x30 270x30
      - series: 'heimdall_truth_jobs_total{instance="w:8080",result="no_fix"}'
        values: 0+1x30 40+10x30
    alert_rule_test:
      - { eval_time: 30m, alertname: HeimdallBeaconsUnscored, exp_alerts: [] }
      - eval_time: 50m
        alertname: HeimdallBeaconsUnscored
        exp_alerts:
          - exp_labels: { severity: warning, result: no_fix }
            exp_annotations:
              summary: "Over a fifth of the beacon jobs are not scored (reason: no_fix)."
              runbook: docs/runbook.md#heimdallbeaconsunscored
  - name: HeimdallTruthsIgnored
    interval: 1m
    input_series:
      - series: 'heimdall_truth_ignored_total{cause="no_user_id"}'
        values: 0x20 1+1x20
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallTruthsIgnored, exp_alerts: [] }
      - eval_time: 25m
        alertname: HeimdallTruthsIgnored
        exp_alerts:
          - exp_labels: { severity: warning, cause: no_user_id }
            exp_annotations:
              summary: "The ground truth of some jobs is ignored (reason: no_user_id)."
              runbook: docs/runbook.md#heimdalltruthsignored
  - name: HeimdallJobsNotKept
    interval: 1m
    input_series:
      - series: 'heimdall_kept_jobs_total{result="kept"}'
        values: 0+5x40
      - series: 'heimdall_kept_jobs_total{result="failed"}'
        values: 0x20 1+1x20
    alert_rule_test:
      - { eval_time: 20m, alertname: HeimdallJobsNotKept, exp_alerts: [] }
      - eval_time: 25m
        alertname: HeimdallJobsNotKept
        exp_alerts:
          - exp_labels: { severity: warning, result: failed }
            exp_annotations:
              summary: "Jobs that should be kept for retraining are dropped (reason: failed)."
              runbook: docs/runbook.md#heimdalljobsnotkept
  - name: HeimdallVersionsDisagree
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_model_info{instance="w:8080",version="8",alias="shadow"}'
        values: 1x60
      - series: 'heimdall_compared_distance_meters_count{instance="w:8080",version="8"}'
        values: 0+100x60
      - series: 'heimdall_contradicting_fixes_total{instance="w:8080",version="8"}'
        values: 0+1x30 60+30x29
    alert_rule_test:
      - { eval_time: 30m, alertname: HeimdallVersionsDisagree, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallVersionsDisagree
        exp_alerts:
          - exp_labels: { severity: warning, version: "8" }
            exp_annotations:
              summary: "Over 5 % of the fixes of version 8 contradict production's."
              runbook: docs/runbook.md#heimdallversionsdisagree
  - name: HeimdallReceiverVanished and HeimdallReceiverFaulty
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="w:8080"}'
        values: 1x200
      - series: 'heimdall_assignment_info{instance="w:8080",queue="heimdall.inference"}'
        values: 1x200
      - series: 'heimdall_receiver_fault{instance="w:8080",receiver="Fiano",kind="absent"}'
        values: 0x9 1x10
      - series: 'heimdall_receiver_fault{instance="w:8080",receiver="Venaria",kind="level"}'
        values: 0x4 1 0x3 1x10
    alert_rule_test:
      - { eval_time: 11m, alertname: HeimdallReceiverVanished, exp_alerts: [] }
      - { eval_time: 5m, alertname: HeimdallReceiverFaulty, exp_alerts: [] }
      - eval_time: 14m
        alertname: HeimdallReceiverVanished
        exp_alerts:
          - exp_labels: { severity: warning, receiver: Fiano }
            exp_annotations:
              summary: "The receiver Fiano no longer appears in jobs."
              runbook: docs/runbook.md#heimdallreceivervanished
      - eval_time: 14m
        alertname: HeimdallReceiverFaulty
        exp_alerts:
          - exp_labels: { severity: warning, receiver: Venaria, kind: level }
            exp_annotations:
              summary: "The receiver Venaria behaves differently than usual (kind of fault: level)."
              runbook: docs/runbook.md#heimdallreceiverfaulty
  - name: a busy model in good health hides none of a second model's faults
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="u:8080"}'
        values: 1x60
      - series: 'heimdall_assignment_info{instance="u:8080",name="uhf",queue="heimdall.inference"}'
        values: 1x60
      - series: 'heimdall_worker_info{instance="v:8080"}'
        values: 1x60
      - series: 'heimdall_assignment_info{instance="v:8080",name="vhf",queue="vhf.jobs"}'
        values: 1x60
      - series: 'rabbitmq_detailed_queue_messages{queue="heimdall.inference"}'
        values: 0x60
      - series: 'rabbitmq_detailed_queue_messages_ready{queue="vhf.jobs"}'
        values: 2000x60
      - series: 'rabbitmq_detailed_queue_messages_ready{queue="subscriber"}'
        values: 2000x60
      - series: 'heimdall_consuming{instance="u:8080"}'
        values: 1x60
      - series: 'heimdall_consuming{instance="v:8080"}'
        values: 0x60
      - series: 'heimdall_jobs_total{instance="u:8080",outcome="result"}'
        values: 0+1000x60
      - series: 'heimdall_jobs_total{instance="v:8080",outcome="error"}'
        values: 0+10x60
      - series: 'heimdall_truth_error_meters_count{instance="u:8080",version="1"}'
        values: 0+100x60
      - series: 'heimdall_truth_covered_total{instance="u:8080",version="1"}'
        values: 0+95x60
      - series: 'heimdall_truth_error_meters_count{instance="v:8080",version="1"}'
        values: 0+5x60
      - series: 'heimdall_truth_covered_total{instance="v:8080",version="1"}'
        values: 0+1x60
      - series: 'heimdall_model_info{instance="u:8080",name="uhf",version="2",alias="shadow"}'
        values: 1x60
      - series: 'heimdall_model_info{instance="v:8080",name="vhf",version="2",alias="canary"}'
        values: 1x60
      - series: 'heimdall_compared_distance_meters_count{instance="u:8080",version="2"}'
        values: 0+1000x60
      - series: 'heimdall_compared_distance_meters_count{instance="v:8080",version="2"}'
        values: 0+10x60
      - series: 'heimdall_contradicting_fixes_total{instance="v:8080",version="2"}'
        values: 0+5x60
      - series: 'heimdall_receiver_fault{instance="u:8080",receiver="rx1",kind="dead"}'
        values: 0x60
      - series: 'heimdall_receiver_fault{instance="v:8080",receiver="rx1",kind="dead"}'
        values: 1x60
    alert_rule_test:
      - { eval_time: 40m, alertname: HeimdallWorkerDoesNotConsume, exp_alerts: [] }
      - eval_time: 40m
        alertname: HeimdallQueueGrows
        exp_alerts:
          - exp_labels: { severity: warning, queue: vhf.jobs }
            exp_annotations:
              summary: "Over 1000 jobs are waiting in the queue vhf.jobs."
              runbook: docs/runbook.md#heimdallqueuegrows
      - eval_time: 40m
        alertname: HeimdallNoQueueMetrics
        exp_alerts:
          - exp_labels: { severity: warning, queue: vhf.jobs }
            exp_annotations:
              summary: "Prometheus has no metrics for the queue vhf.jobs, so no queue alert can fire."
              runbook: docs/runbook.md#heimdallnoqueuemetrics
      - eval_time: 40m
        alertname: HeimdallNobodyConsumes
        exp_alerts:
          - exp_labels: { severity: critical, queue: vhf.jobs }
            exp_annotations:
              summary: "No worker is consuming the queue vhf.jobs. Each worker's /health/ready gives the reason."
              runbook: docs/runbook.md#heimdallnobodyconsumes
      - eval_time: 40m
        alertname: HeimdallErrors
        exp_alerts:
          - exp_labels: { severity: warning, name: vhf }
            exp_annotations:
              summary: "Over a fifth of the jobs end with an error (model vhf)."
              runbook: docs/runbook.md#heimdallerrors
      - eval_time: 40m
        alertname: HeimdallBeaconsMissed
        exp_alerts:
          - exp_labels: { severity: warning, name: vhf, version: "1" }
            exp_annotations:
              summary: "The 95 % ellipses of version 1 (model vhf) miss the beacon's true position in over a fifth of the fixes."
              runbook: docs/runbook.md#heimdallbeaconsmissed
      - eval_time: 40m
        alertname: HeimdallVersionsDisagree
        exp_alerts:
          - exp_labels: { severity: warning, name: vhf, version: "2" }
            exp_annotations:
              summary: "Over 5 % of the fixes of version 2 (model vhf) contradict production's."
              runbook: docs/runbook.md#heimdallversionsdisagree
      - eval_time: 40m
        alertname: HeimdallReceiverFaulty
        exp_alerts:
          - exp_labels: { severity: warning, name: vhf, receiver: rx1, kind: dead }
            exp_annotations:
              summary: "The receiver rx1 (model vhf) behaves differently than usual (kind of fault: dead)."
              runbook: docs/runbook.md#heimdallreceiverfaulty
  - name: jobs wait for a second model whose workers have all gone
    interval: 1m
    input_series:
      - series: 'heimdall_worker_info{instance="u:8080"}'
        values: 1x60
      - series: 'heimdall_assignment_info{instance="u:8080",name="uhf",queue="heimdall.inference"}'
        values: 1x60
      - series: 'heimdall_worker_info{instance="v:8080"}'
        values: 1x10 stale
      - series: 'heimdall_assignment_info{instance="v:8080",name="vhf",queue="vhf.jobs"}'
        values: 1x10 stale
      - series: 'heimdall_consuming{instance="u:8080"}'
        values: 1x60
      - series: 'rabbitmq_detailed_queue_messages_ready{queue="vhf.jobs"}'
        values: 3x60
    alert_rule_test:
      - { eval_time: 9m, alertname: HeimdallNobodyConsumes, exp_alerts: [] }
      - eval_time: 20m
        alertname: HeimdallNobodyConsumes
        exp_alerts:
          - exp_labels: { severity: critical, queue: vhf.jobs }
            exp_annotations:
              summary: "No worker is consuming the queue vhf.jobs. Each worker's /health/ready gives the reason."
              runbook: docs/runbook.md#heimdallnobodyconsumes
