# Every rate's window holds two samples at Prometheus's default scrape interval of one minute.
groups:
  - name: heimdall
    rules:
      # Each worker's model (`name`) and job queue. Alerts join with it, so that one model's figures never hide another's.
      # A worker that has gone is remembered for a day.
      - record: heimdall:worker:info
        expr: >-
          topk by (instance) (1, max by (instance, name, queue) (heimdall_assignment_info))
          or on (instance) topk by (instance) (1, max by (instance, name, queue) (max_over_time(heimdall_assignment_info[1d])))
      # The job queues: those of the workers, and all whose name begins like the default.
      - record: heimdall:job_queue:info
        expr: >-
          group by (queue) (heimdall:worker:info)
          or group by (queue) (rabbitmq_detailed_queue_messages{queue=~"heimdall[.]inference.*"})
      - alert: HeimdallJobsWait
        # Here and in HeimdallSlow, the window is well below `for`. Otherwise, a burst would fire it after it has passed.
        # If the queue stays nearly empty, the jobs have waited at their publisher, as on a thin link.
        expr: >-
          histogram_quantile(0.95, sum by (le, queue) (rate(heimdall_queue_age_seconds_bucket[2m])
          * on (instance) group_left (queue) heimdall:worker:info)) > 5
          unless on (queue) max by (queue) (max_over_time(rabbitmq_detailed_queue_messages[2m])) < 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Jobs wait more than 5 s in the queue {{ $labels.queue }} (95th percentile)."
          runbook: docs/runbook.md#heimdalljobswait
      - alert: HeimdallQueueGrows
        expr: sum by (queue) (rabbitmq_detailed_queue_messages_ready) > 1000 and heimdall:job_queue:info
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Over 1000 jobs are waiting in the queue {{ $labels.queue }}."
          runbook: docs/runbook.md#heimdallqueuegrows
      - alert: HeimdallQueueNearlyFull
        expr: sum by (queue) (rabbitmq_detailed_queue_messages_bytes) > 0.8 * 1073741824 and heimdall:job_queue:info
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The queue {{ $labels.queue }} is over 80 % full, by bytes. A full queue refuses new jobs."
          runbook: docs/runbook.md#heimdallqueuenearlyfull
      - alert: HeimdallNoQueueMetrics # The alerts about queues are blind then.
        expr: >-
          group by (queue) (heimdall:worker:info and on (instance) heimdall_worker_info)
          unless on (queue) rabbitmq_detailed_queue_messages
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus has no metrics for the queue {{ $labels.queue }}, so no queue alert can fire."
          runbook: docs/runbook.md#heimdallnoqueuemetrics
      - alert: HeimdallBrokerAlarm
        expr: >-
          label_replace(max by (instance) (rabbitmq_alarms_free_disk_space_watermark) == 1, "resource", "disk", "", "")
          or label_replace(max by (instance) (rabbitmq_alarms_memory_used_watermark) == 1, "resource", "memory", "", "")
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "RabbitMQ at {{ $labels.instance }} has a {{ $labels.resource }} alarm, and blocks all jobs and replies."
          runbook: docs/runbook.md#heimdallbrokeralarm
      - alert: HeimdallUnrouted
        expr: sum(rabbitmq_detailed_queue_messages{queue="heimdall.unrouted"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Jobs were published with a routing key that no worker serves. They are in heimdall.unrouted.
          runbook: docs/runbook.md#heimdallunrouted
      - alert: HeimdallDeadLetters
        expr: sum by (code) (increase(heimdall_dead_letters_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Jobs were dead-lettered with the error code {{ $labels.code }}."
          runbook: docs/runbook.md#heimdalldeadletters
      - alert: HeimdallJobCrashesWorker
        expr: sum(increase(heimdall_dead_letters_total{code="crashes_worker"}[30m])) > 0
        labels: { severity: critical }
        annotations:
          summary: A job crashed workers four times, and was dead-lettered. Keep it for a bug report.
          runbook: docs/runbook.md#heimdalljobcrashesworker
      - alert: HeimdallDeadLetterQueueFills
        expr: >-
          max(rabbitmq_detailed_queue_messages{queue=~"heimdall.dead.*"}) > 1000
          or max(rabbitmq_detailed_queue_messages_bytes{queue=~"heimdall.dead.*"}) > 0.8 * 268435456
        labels: { severity: warning }
        annotations:
          summary: A dead-letter queue holds over 1000 jobs, or is over 80 % full. When full, it loses letters.
          runbook: docs/runbook.md#heimdalldeadletterqueuefills
      - alert: HeimdallErrors
        # A quiet channel is no fault.
        expr: >-
          sum by (name) (
          (rate(heimdall_jobs_total{outcome="error"}[10m]) or -rate(heimdall_errors_total{code="no_common_signal"}[10m]))
          * on (instance) group_left (name) heimdall:worker:info)
          / sum by (name) (rate(heimdall_jobs_total[10m]) * on (instance) group_left (name) heimdall:worker:info) > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Over a fifth of the jobs end with an error{{ with $labels.name }} (model {{ . }}){{ end }}."
          runbook: docs/runbook.md#heimdallerrors
      - alert: HeimdallSlow
        # Urgent jobs are also late if they wait in the queue; its age is known only to the second. Normal jobs are slow
        # in any backlog, which HeimdallJobsWait reports.
        expr: >-
          histogram_quantile(0.95, sum by (le, name, instance, priority) (rate(heimdall_priority_queue_age_seconds_bucket{priority="urgent"}[2m])
          * on (instance) group_left (name) heimdall:worker:info)) > 2
          or histogram_quantile(0.95, sum by (le, name, instance, priority) (rate(heimdall_priority_job_seconds_bucket[2m])
          * on (instance) group_left (name) heimdall:worker:info)) > 0.5
          unless histogram_quantile(0.95, sum by (le, name, instance, priority) (rate(heimdall_priority_queue_age_seconds_bucket[2m])
          * on (instance) group_left (name) heimdall:worker:info)) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Jobs with the priority {{ $labels.priority }} take more than 0.5 s (95th percentile) on {{ $labels.instance }}{{ with $labels.name }} (model {{ . }}){{ end }}."
          runbook: docs/runbook.md#heimdallslow
      - alert: HeimdallWorkerSlow
        expr: max by (instance) (avg_over_time(heimdall_standing_aside[2m])) > 0.5
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is much slower than the other workers of its queue."
          runbook: docs/runbook.md#heimdallworkerslow
      - alert: HeimdallOverloaded
        # Jobs expire in a worker, or already in the queue. Without a backlog, the latter only shows a wrong clock.
        expr: >-
          sum by (queue) (rate(heimdall_shed_jobs_total[2m]) * on (instance) group_left (queue) heimdall:worker:info)
          / sum by (queue) (rate(heimdall_deliveries_total[2m]) * on (instance) group_left (queue) heimdall:worker:info) > 0.01
          or
          sum by (queue) (rate(heimdall_errors_total{code="expired"}[2m]) * on (instance) group_left (queue) heimdall:worker:info)
          / sum by (queue) (rate(heimdall_deliveries_total[2m]) * on (instance) group_left (queue) heimdall:worker:info) > 0.01
          and on (queue) rabbitmq_detailed_queue_messages_ready > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "The workers of {{ $labels.queue }} give up over 1 % of the jobs, because they cannot answer in time. Add workers."
          runbook: docs/runbook.md#heimdalloverloaded
      - alert: HeimdallEventLoopLags
        expr: >-
          histogram_quantile(0.99, sum by (le, instance) (rate(heimdall_event_loop_lag_seconds_bucket[2m]))) > 0.5
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The event loop of {{ $labels.instance }} lags by more than 0.5 s, so heartbeats may be missed."
          runbook: docs/runbook.md#heimdalleventlooplags
      - alert: HeimdallNoWorker
        expr: absent(up{job="heimdall-worker"} == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot reach any worker. Jobs may be piling up.
          runbook: docs/runbook.md#heimdallnoworker
      - alert: HeimdallWorkerDown
        expr: up{job="heimdall-worker"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot reach the worker {{ $labels.instance }}."
          runbook: docs/runbook.md#heimdallworkerdown
      - alert: HeimdallProcessLeftOut
        expr: min by (instance, worker) (heimdall_process_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The metrics of {{ $labels.instance }} lack its process {{ $labels.worker }}."
          runbook: docs/runbook.md#heimdallprocessleftout
      - alert: HeimdallNobodyConsumes
        # The second case: jobs wait in a queue whose workers have all gone.
        expr: >-
          max by (queue) (heimdall_consuming * on (instance) group_left (queue) heimdall:worker:info) == 0
          or (sum by (queue) (rabbitmq_detailed_queue_messages_ready) > 0 and on (queue) heimdall:worker:info
          unless on (queue) (heimdall:worker:info and on (instance) heimdall_worker_info))
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No worker is consuming the queue {{ $labels.queue }}. Each worker's /health/ready gives the reason."
          runbook: docs/runbook.md#heimdallnobodyconsumes
      - alert: HeimdallWorkerDoesNotConsume
        expr: >-
          min by (instance, queue) (heimdall_consuming * on (instance) group_left (queue) heimdall:worker:info) == 0
          and on (queue) max by (queue) (heimdall_consuming * on (instance) group_left (queue) heimdall:worker:info) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not consuming jobs, while other workers are. Its /health/ready gives the reason."
          runbook: docs/runbook.md#heimdallworkerdoesnotconsume
      - alert: HeimdallWorkerStalled
        # A stalled worker reconnects from time to time, which interrupts the gauge.
        expr: max by (instance) (max_over_time(heimdall_stalled[2m])) > 0
        for: 150s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} holds jobs, but makes no progress on them."
          runbook: docs/runbook.md#heimdallworkerstalled
      - alert: HeimdallMessagesGivenUp
        expr: sum(increase(heimdall_messages_given_up_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Replies or events were dropped, because the broker never confirmed them. The results are in Redis.
          runbook: docs/runbook.md#heimdallmessagesgivenup
      - alert: HeimdallMessagesRefused
        expr: sum by (message) (increase(heimdall_refused_messages_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The broker refuses messages of the kind {{ $labels.message }}. The jobs' outcomes are in Redis."
          runbook: docs/runbook.md#heimdallmessagesrefused
      - alert: HeimdallStoreDown
        expr: min by (instance) (heimdall_store_up) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write to Redis, and has stopped consuming jobs until it can."
          runbook: docs/runbook.md#heimdallstoredown
      - alert: HeimdallResultsExpireEarly
        expr: min(heimdall_result_lifetime_seconds < heimdall_result_ttl_seconds)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Redis is too small for the rate of jobs: some results are kept for only {{ $value }} s."
          runbook: docs/runbook.md#heimdallresultsexpireearly
      - alert: HeimdallReconnects
        expr: >-
          sum by (instance) (increase(heimdall_broker_connects_total[5m]))
          / count by (instance) (heimdall_worker_info) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps losing its connection to RabbitMQ."
          runbook: docs/runbook.md#heimdallreconnects
      - alert: HeimdallModelSwapFails
        expr: sum by (instance) (increase(heimdall_model_swaps_total{result="failed"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not read the registry or load a model version. The log event model.swap_failed gives the reason."
          runbook: docs/runbook.md#heimdallmodelswapfails
      - alert: HeimdallRegistryNotServed
        expr: max by (instance) (heimdall_registry_differs) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not serve the model versions that the registry specifies."
          runbook: docs/runbook.md#heimdallregistrynotserved
      - alert: HeimdallRollback
        expr: >-
          sum by (name, alias) (increase(heimdall_model_rollbacks_total[10m])
          * on (instance) group_left (name) heimdall:worker:info) > 0
        labels: { severity: critical }
        annotations:
          summary: "A {{ $labels.alias }} version was marked as failed{{ with $labels.name }} (model {{ . }}){{ end }}."
          runbook: docs/runbook.md#heimdallrollback
      - alert: HeimdallRefusalsAfterSwap
        # The share of refused jobs is 5 points above that of an hour ago, and production has changed since then.
        expr: >-
          sum by (name) (rate(heimdall_errors_total{code=~"receiver_mismatch|sample_rate_mismatch|too_few_samples|needs_iq|malformed_metadata"}[5m])
          * on (instance) group_left (name) heimdall:worker:info)
          / sum by (name) (rate(heimdall_jobs_total[5m]) * on (instance) group_left (name) heimdall:worker:info)
          - (sum by (name) (rate(heimdall_errors_total{code=~"receiver_mismatch|sample_rate_mismatch|too_few_samples|needs_iq|malformed_metadata"}[30m] offset 1h)
          * on (instance) group_left (name) heimdall:worker:info)
          / (sum by (name) (rate(heimdall_jobs_total[30m] offset 1h) * on (instance) group_left (name) heimdall:worker:info) > 0)
          or 0 * group by (name) (heimdall:worker:info)) > 0.05
          and count by (name) (count by (name, version) (
          max by (instance, version) (max_over_time(heimdall_model_info{alias="production"}[1h]))
          * on (instance) group_left (name) heimdall:worker:info)) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "More jobs have been rejected since the production version changed{{ with $labels.name }} (model {{ . }}){{ end }}."
          runbook: docs/runbook.md#heimdallrefusalsafterswap
      - alert: HeimdallVersionsDiffer
        expr: count by (name) (count by (name, version) (heimdall_model_info{alias="production"})) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Workers serve different production versions of {{ $labels.name }}."
          runbook: docs/runbook.md#heimdallversionsdiffer
      - alert: HeimdallRepliesUndeliverable
        expr: >-
          sum by (name) (increase(heimdall_undeliverable_replies_total[10m])
          * on (instance) group_left (name) heimdall:worker:info) > 10
        labels: { severity: warning }
        annotations:
          summary: Clients disconnect before their replies arrive. The results are in Redis.
          runbook: docs/runbook.md#heimdallrepliesundeliverable
      - alert: HeimdallFixesDoubtful
        expr: >-
          sum by (name, flag) (rate(heimdall_flags_total{flag=~"inconsistent|poor_geometry|unfamiliar"}[15m])
          * on (instance) group_left (name) heimdall:worker:info)
          / on (name) group_left () sum by (name) (rate(heimdall_samples_total[15m])
          * on (instance) group_left (name) heimdall:worker:info) > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Over a fifth of the fixes have the quality flag {{ $labels.flag }}{{ with $labels.name }} (model {{ . }}){{ end }}."
          runbook: docs/runbook.md#heimdallfixesdoubtful
      - alert: HeimdallBeaconsMissed
        # Of 30 honest fixes, fewer than 80 % hold the truth once in 1,700 times.
        expr: >-
          sum by (name, version) (increase(heimdall_truth_covered_total[1h])
          * on (instance) group_left (name) heimdall:worker:info)
          / (sum by (name, version) (increase(heimdall_truth_error_meters_count[1h])
          * on (instance) group_left (name) heimdall:worker:info) >= 30) < 0.8
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The 95 % ellipses of version {{ $labels.version }}{{ with $labels.name }} (model {{ . }}){{ end }} miss the beacon's true position in over a fifth of the fixes."
          runbook: docs/runbook.md#heimdallbeaconsmissed
      - alert: HeimdallBeaconSilent
        # Looks back a day, so that it outlasts a restart of the workers. Then the beacon counts as retired.
        expr: >-
          time() - max by (name, publisher) (max_over_time(heimdall_beacon_last_fix_timestamp_seconds[1d])
          * on (instance) group_left (name) heimdall:worker:info) > 1800 < 86400
        labels: { severity: warning }
        annotations:
          summary: "The beacon of {{ $labels.publisher }} has given no fix for half an hour."
          runbook: docs/runbook.md#heimdallbeaconsilent
      - alert: HeimdallBeaconsUnscored
        expr: >-
          sum by (name, result) (increase(heimdall_truth_jobs_total{result=~"no_fix|invalid|dropped|failed"}[30m])
          * on (instance) group_left (name) heimdall:worker:info)
          / on (name) group_left () (sum by (name) (increase(heimdall_truth_jobs_total[30m])
          * on (instance) group_left (name) heimdall:worker:info) >= 10) > 0.2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Over a fifth of the beacon jobs{{ with $labels.name }} (model {{ . }}){{ end }} are not scored (reason: {{ $labels.result }})."
          runbook: docs/runbook.md#heimdallbeaconsunscored
      - alert: HeimdallTruthsIgnored
        expr: sum by (cause) (increase(heimdall_truth_ignored_total[30m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "The ground truth of some jobs is ignored (reason: {{ $labels.cause }})."
          runbook: docs/runbook.md#heimdalltruthsignored
      - alert: HeimdallJobsNotKept
        expr: sum by (result) (increase(heimdall_kept_jobs_total{result!="kept"}[30m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Jobs that should be kept for retraining are dropped (reason: {{ $labels.result }})."
          runbook: docs/runbook.md#heimdalljobsnotkept
      - alert: HeimdallVersionsDisagree
        # Two calibrated models hardly ever contradict each other. A few fixes prove nothing.
        expr: >-
          (sum by (name, version) (increase(heimdall_contradicting_fixes_total[30m])
          * on (instance) group_left (name) heimdall:worker:info) >= 5)
          / sum by (name, version) (increase(heimdall_compared_distance_meters_count[30m])
          * on (instance) group_left (name) heimdall:worker:info) > 0.05
          and on (name, version) (max by (instance, version) (heimdall_model_info{alias=~"canary|shadow"})
          * on (instance) group_left (name) heimdall:worker:info)
        labels: { severity: warning }
        annotations:
          summary: "Over 5 % of the fixes of version {{ $labels.version }}{{ with $labels.name }} (model {{ . }}){{ end }} contradict production's."
          runbook: docs/runbook.md#heimdallversionsdisagree
      - alert: HeimdallReceiverVanished
        expr: >-
          max by (name, receiver) (heimdall_receiver_fault{kind="absent"}
          * on (instance) group_left (name) heimdall:worker:info) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The receiver {{ $labels.receiver }} no longer appears in jobs{{ with $labels.name }} (model {{ . }}){{ end }}."
          runbook: docs/runbook.md#heimdallreceivervanished
      - alert: HeimdallReceiverFaulty
        expr: >-
          max by (name, receiver, kind) (heimdall_receiver_fault{kind!="absent"}
          * on (instance) group_left (name) heimdall:worker:info) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The receiver {{ $labels.receiver }}{{ with $labels.name }} (model {{ . }}){{ end }} behaves differently than usual (kind of fault: {{ $labels.kind }})."
          runbook: docs/runbook.md#heimdallreceiverfaulty
