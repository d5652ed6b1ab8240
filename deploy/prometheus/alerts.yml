# Alerts for one cluster. The rules drop the label `instance`, so that a new leader begins no new alert.
groups:
  - name: shoal
    rules:
      - alert: ShoalNoLeader
        expr: absent(swarm_manager_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader, or Prometheus cannot reach it

      - alert: ShoalManagerUnreachable
        expr: min by (node) (shoal_manager_reachable) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Manager {{ $labels.node }} does not answer the leader

      - alert: ShoalManagerDiverged
        expr: max by (node) (shoal_manager_diverged) == 1
        labels: {severity: critical}
        annotations:
          summary: Manager {{ $labels.node }} has another state than the leader

      - alert: ShoalNodeDown
        expr: max by (node) (shoal_node_ready and shoal_node_active == 1) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} sends no heartbeats, and is neither paused nor drained

      - alert: ShoalMetricsMissing
        expr: max by (node) (up == 0 and on (node_id) shoal_node_ready == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} works, but Prometheus cannot read its metrics

      - alert: ShoalNodeDiskFilling
        expr: max by (node) (shoal_node_disk_used_bytes / shoal_node_disk_size_bytes) > 0.85
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The disk of node {{ $labels.node }} is over 85 % full

      - alert: ShoalNodeDiskPressure
        expr: max by (node) (shoal_node_disk_pressure) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.node }} takes no new tasks, because its disk is nearly full

      - alert: ShoalNodeMemoryLow
        expr: max by (node) (shoal_node_memory_used_bytes / engine_daemon_engine_memory_bytes) > 0.95
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} uses over 95 % of its memory

      - alert: ShoalServiceDown
        expr: max by (stack, service) (shoal_service_replicas_running == 0 and shoal_service_replicas_desired > 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No task runs. See "shoal service why {{ $labels.service }}"

      - alert: ShoalServiceDegraded
        expr: max by (stack, service) (shoal_service_replicas_running < shoal_service_replicas_desired) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Tasks are missing. See "shoal service why {{ $labels.service }}"

      - alert: ShoalServiceRestarting
        expr: sum by (stack, service) (increase(shoal_service_restarts_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: Tasks restart again and again. See "shoal service why {{ $labels.service }}"

      - alert: ShoalServiceOutOfMemory
        expr: sum by (stack, service) (increase(shoal_service_restarts_total{reason="out-of-memory"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The kernel has killed a task of {{ $labels.service }} for lack of memory

      - alert: ShoalUpdateFailed
        expr: max by (stack, service) (shoal_service_update_state{state=~"paused|rollback_paused"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A failure has paused an update. See "shoal service why {{ $labels.service }}"

      - alert: ShoalJobFailed
        expr: max by (stack, service) (shoal_job_failed) == 1
        labels: {severity: warning}
        annotations:
          summary: The last run of job {{ $labels.service }} has failed

      - alert: ShoalTaskMemoryHigh
        expr: max by (stack, service, slot, node) (shoal_task_memory_bytes / shoal_task_memory_limit_bytes) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.service }}.{{ $labels.slot }} uses over 90 % of its memory limit

      - alert: ShoalTaskThrottled
        expr: |
          max by (stack, service, slot, node) (
            rate(shoal_task_cpu_throttled_periods_total[5m]) / rate(shoal_task_cpu_periods_total[5m])
          ) > 0.5
        for: 15m
        labels: {severity: info}
        annotations:
          summary: Task {{ $labels.service }}.{{ $labels.slot }} reaches its CPU limit most of the time

      - alert: ShoalBackupProblem
        expr: max by (service, kind) (shoal_backup_problems) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Data is not protected as wanted ({{ $labels.kind }}). See "shoal doctor"

      - alert: ShoalServiceVulnerable
        expr: sum by (stack, service) (shoal_service_vulnerabilities{severity=~"high|critical"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A service has severe vulnerabilities. See "shoal service scan {{ $labels.service }}"

      - alert: ShoalScanIncomplete
        expr: max by (stack, service) (shoal_service_scan_gaps) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: Parts of a service are not checked. See "shoal service scan {{ $labels.service }}"

      - alert: ShoalAdvisoriesOld
        expr: min(shoal_advisories_age_seconds) > 7 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The newest advisory is over a week old. Run "shoal advisory update"

      - alert: ShoalCertificateFailing
        expr: max by (host) (shoal_certificate_failing) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Host {{ $labels.host }} gets no new certificate. See "shoal route ls"

      - alert: ShoalCertificateExpiring
        expr: |
          min by (host) (shoal_certificate_expiry_timestamp_seconds{source="own"} - time()) < 7 * 86400
          or min by (host) (shoal_certificate_expiry_timestamp_seconds - time()) < 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.host }} expires soon. See "shoal route ls"
