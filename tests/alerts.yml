# For `promtool test rules`. Each alert is silent in the first half hour, and fires at the end of the second.
rule_files: [../deploy/prometheus/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'swarm_manager_leader', values: 1x30 0x60}
    alert_rule_test:
      - {alertname: ShoalNoLeader, eval_time: 30m}
      - alertname: ShoalNoLeader
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: 'The cluster has no leader, or Prometheus cannot reach it'}

  - interval: 1m
    input_series:
      - {series: 'shoal_manager_reachable{node="w1",node_id="n1"}', values: 1x30 0x60}
    alert_rule_test:
      - {alertname: ShoalManagerUnreachable, eval_time: 30m}
      - alertname: ShoalManagerUnreachable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, node: w1}
            exp_annotations: {summary: 'Manager w1 does not answer the leader'}

  - interval: 1m
    input_series:
      - {series: 'shoal_manager_diverged{node="w1",node_id="n1"}', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShoalManagerDiverged, eval_time: 30m}
      - alertname: ShoalManagerDiverged
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, node: w1}
            exp_annotations: {summary: 'Manager w1 has another state than the leader'}

  - interval: 1m
    input_series:
      - {series: 'shoal_node_ready{node="w1",node_id="n1"}', values: 1x30 0x60}
      - {series: 'shoal_node_active{node="w1",node_id="n1"}', values: 1x90}
      - {series: 'shoal_node_ready{node="drained"}', values: 0x90}
      - {series: 'shoal_node_active{node="drained"}', values: 0x90}
    alert_rule_test:
      - {alertname: ShoalNodeDown, eval_time: 30m}
      - alertname: ShoalNodeDown
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: w1}
            exp_annotations: {summary: 'Node w1 sends no heartbeats, and is neither paused nor drained'}

  - interval: 1m
    input_series:
      - {series: 'up{node="w1",node_id="n1"}', values: 1x30 0x60}
      - {series: 'shoal_node_ready{node="w1",node_id="n1"}', values: 1x90}
    alert_rule_test:
      - {alertname: ShoalMetricsMissing, eval_time: 30m}
      - alertname: ShoalMetricsMissing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: w1}
            exp_annotations: {summary: 'Node w1 works, but Prometheus cannot read its metrics'}

  - interval: 1m
    input_series:
      - {series: 'shoal_node_disk_used_bytes{node="w1",node_id="n1"}', values: 80x30 90x60}
      - {series: 'shoal_node_disk_size_bytes{node="w1",node_id="n1"}', values: 100x90}
    alert_rule_test:
      - {alertname: ShoalNodeDiskFilling, eval_time: 30m}
      - alertname: ShoalNodeDiskFilling
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: w1}
            exp_annotations: {summary: 'The disk of node w1 is over 85 % full'}

  - interval: 1m
    input_series:
      - {series: 'shoal_node_disk_pressure{node="w1",node_id="n1"}', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShoalNodeDiskPressure, eval_time: 30m}
      - alertname: ShoalNodeDiskPressure
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, node: w1}
            exp_annotations: {summary: 'Node w1 takes no new tasks, because its disk is nearly full'}

  - interval: 1m
    input_series:
      - {series: 'shoal_node_memory_used_bytes{node="w1",node_id="n1"}', values: 90x30 97x60}
      - {series: 'engine_daemon_engine_memory_bytes{node="w1",node_id="n1"}', values: 100x90}
    alert_rule_test:
      - {alertname: ShoalNodeMemoryLow, eval_time: 30m}
      - alertname: ShoalNodeMemoryLow
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, node: w1}
            exp_annotations: {summary: 'Node w1 uses over 95 % of its memory'}

  - interval: 1m
    input_series:
      - {series: 'shoal_service_replicas_running{stack="shop",service="shop_web"}', values: 0x90}
      - {series: 'shoal_service_replicas_desired{stack="shop",service="shop_web"}', values: 0x30 3x60}
    alert_rule_test:
      - {alertname: ShoalServiceDown, eval_time: 30m}
      - alertname: ShoalServiceDown
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, stack: shop, service: shop_web}
            exp_annotations: {summary: 'No task runs. See "shoal service why shop_web"'}

  - interval: 1m
    input_series:
      - {series: 'shoal_service_replicas_running{stack="shop",service="shop_web",instance="m1"}', values: 3x30 2x24 stale}
      - {series: 'shoal_service_replicas_desired{stack="shop",service="shop_web",instance="m1"}', values: 3x55 stale}
      - {series: 'shoal_service_replicas_running{stack="shop",service="shop_web",instance="m2"}', values: _x56 2x30}
      - {series: 'shoal_service_replicas_desired{stack="shop",service="shop_web",instance="m2"}', values: _x56 3x30}
    alert_rule_test:
      - {alertname: ShoalServiceDegraded, eval_time: 30m}
      - alertname: ShoalServiceDegraded
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, stack: shop, service: shop_web}
            exp_annotations: {summary: 'Tasks are missing. See "shoal service why shop_web"'}

  - interval: 1m
    input_series:
      - {series: 'shoal_service_restarts_total{stack="shop",service="shop_web",reason="exited"}', values: 0x20 1x9 1+1x60}
    alert_rule_test:
      - {alertname: ShoalServiceRestarting, eval_time: 30m}
      - alertname: ShoalServiceRestarting
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, stack: shop, service: shop_web}
            exp_annotations: {summary: 'Tasks restart again and again. See "shoal service why shop_web"'}

  - interval: 1m
    input_series:
      - {series: 'shoal_service_restarts_total{stack="shop",service="shop_web",reason="out-of-memory"}', values: 0x55 1x30}
    alert_rule_test:
      - {alertname: ShoalServiceOutOfMemory, eval_time: 30m}
      - alertname: ShoalServiceOutOfMemory
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, stack: shop, service: shop_web}
            exp_annotations: {summary: 'The kernel has killed a task of shop_web for lack of memory'}

  - interval: 1m
    input_series:
      - {series: 'shoal_service_update_state{stack="shop",service="shop_web",state="canary"}', values: 1x30 stale}
      - {series: 'shoal_service_update_state{stack="shop",service="shop_web",state="paused"}', values: _x31 1x60}
    alert_rule_test:
      - {alertname: ShoalUpdateFailed, eval_time: 30m}
      - alertname: ShoalUpdateFailed
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, stack: shop, service: shop_web}
            exp_annotations: {summary: 'A failure has paused an update. See "shoal service why shop_web"'}

  - interval: 1m
    input_series:
      - {series: 'shoal_job_failed{stack="shop",service="shop_web"}', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShoalJobFailed, eval_time: 30m}
      - alertname: ShoalJobFailed
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, stack: shop, service: shop_web}
            exp_annotations: {summary: 'The last run of job shop_web has failed'}

  - interval: 1m
    input_series:
      - {series: 'shoal_task_memory_bytes{stack="shop",service="shop_web",slot="1",node="w1",node_id="n1"}', values: 80x30 95x60}
      - {series: 'shoal_task_memory_limit_bytes{stack="shop",service="shop_web",slot="1",node="w1",node_id="n1"}', values: 100x90}
    alert_rule_test:
      - {alertname: ShoalTaskMemoryHigh, eval_time: 30m}
      - alertname: ShoalTaskMemoryHigh
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, stack: shop, service: shop_web, slot: 1, node: w1}
            exp_annotations: {summary: 'Task shop_web.1 uses over 90 % of its memory limit'}

  - interval: 1m
    input_series:
      - {series: 'shoal_task_cpu_throttled_periods_total{stack="shop",service="shop_web",slot="1",node="w1",node_id="n1"}', values: 0x30 0+500x60}
      - {series: 'shoal_task_cpu_periods_total{stack="shop",service="shop_web",slot="1",node="w1",node_id="n1"}', values: 0+600x90}
    alert_rule_test:
      - {alertname: ShoalTaskThrottled, eval_time: 30m}
      - alertname: ShoalTaskThrottled
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: info, stack: shop, service: shop_web, slot: 1, node: w1}
            exp_annotations: {summary: 'Task shop_web.1 reaches its CPU limit most of the time'}

  - interval: 1m
    input_series:
      - {series: 'shoal_service_vulnerabilities{stack="shop",service="shop_web",severity="high"}', values: 0x30 2x60}
    alert_rule_test:
      - {alertname: ShoalServiceVulnerable, eval_time: 30m}
      - alertname: ShoalServiceVulnerable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, stack: shop, service: shop_web}
            exp_annotations: {summary: 'A service has severe vulnerabilities. See "shoal service scan shop_web"'}

  - interval: 1m
    input_series:
      - {series: 'shoal_service_scan_gaps{stack="shop",service="shop_web"}', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShoalScanIncomplete, eval_time: 30m}
      - alertname: ShoalScanIncomplete
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: info, stack: shop, service: shop_web}
            exp_annotations: {summary: 'Parts of a service are not checked. See "shoal service scan shop_web"'}

  - interval: 1m
    input_series:
      - {series: 'shoal_advisories_age_seconds{ecosystem="PyPI"}', values: 600000x30 610000x60}
    alert_rule_test:
      - {alertname: ShoalAdvisoriesOld, eval_time: 30m}
      - alertname: ShoalAdvisoriesOld
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: 'The newest advisory is over a week old. Run "shoal advisory update"'}

  - interval: 1m
    input_series:
      - {series: 'shoal_backup_problems{service="shop_db",kind="late"}', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShoalBackupProblem, eval_time: 30m}
      - alertname: ShoalBackupProblem
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, service: shop_db, kind: late}
            exp_annotations: {summary: 'Data is not protected as wanted (late). See "shoal doctor"'}

  - interval: 1m
    input_series:
      - {series: 'shoal_certificate_failing{host="shop.example.com",source="acme"}', values: 0x30 1x60}
    alert_rule_test:
      - {alertname: ShoalCertificateFailing, eval_time: 30m}
      - alertname: ShoalCertificateFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, host: shop.example.com}
            exp_annotations: {summary: 'Host shop.example.com gets no new certificate. See "shoal route ls"'}

  # The clock starts at 0. An authority's certificate of six days is no fault.
  - interval: 1m
    input_series:
      - {series: 'shoal_certificate_expiry_timestamp_seconds{host="own.example.com",source="own"}', values: 606900x90}
      - {series: 'shoal_certificate_expiry_timestamp_seconds{host="late.example.com",source="acme"}', values: 88500x90}
      - {series: 'shoal_certificate_expiry_timestamp_seconds{host="short.example.com",source="acme"}', values: 500000x90}
    alert_rule_test:
      - {alertname: ShoalCertificateExpiring, eval_time: 30m}
      - alertname: ShoalCertificateExpiring
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, host: own.example.com}
            exp_annotations: {summary: 'The certificate of own.example.com expires soon. See "shoal route ls"'}
          - exp_labels: {severity: critical, host: late.example.com}
            exp_annotations: {summary: 'The certificate of late.example.com expires soon. See "shoal route ls"'}
