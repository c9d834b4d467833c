# Alert rules for Prometheus, printed by `zlayer generate alerts`. What to do about each: docs/metrics.md.
# They need a scrape job named `zlayer` with every node.
groups:
  - name: zlayer
    rules:
      - alert: ZlayerNodeDown
        expr: up{job="zlayer"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: Its containers and proxy may still run, but nothing is repaired, scaled or deployed there.
          action: "on that machine: zlayer doctor, journalctl -u zlayer -n 50"

      - alert: ZlayerProblem
        expr: max by (kind, subject) (zlayer_problem{severity="error"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "zlayer lists an error: {{ $labels.kind }} {{ $labels.subject }}"
          description: Visitors get no answer, a job does not run, a volume cannot be written, or a deploy has failed.
          action: "zlayer status"

      - alert: ZlayerWarning
        expr: max by (kind, subject) (zlayer_problem{severity="warning"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "zlayer lists a warning: {{ $labels.kind }} {{ $labels.subject }}"
          description: It causes no outage yet.
          action: "zlayer status"

      - alert: ZlayerServiceDown
        expr: max by (deployment, service) (zlayer_service_replicas) == 0 and max by (deployment, service) (zlayer_service_replicas_wanted) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.deployment }}/{{ $labels.service }} has no ready replica"
          description: Its requests wait or fail.
          action: "zlayer why {{ $labels.deployment }}/{{ $labels.service }}"

      - alert: ZlayerServiceDegraded
        expr: max by (deployment, service) (zlayer_service_replicas) < max by (deployment, service) (zlayer_service_replicas_wanted) and max by (deployment, service) (zlayer_service_replicas) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.deployment }}/{{ $labels.service }} has had too few replicas for 15 minutes"
          description: "Ready replicas: {{ $value }}: the service works with less reserve."
          action: "zlayer why {{ $labels.deployment }}/{{ $labels.service }}"

      - alert: ZlayerRequestsFail
        expr: |-
          sum by (deployment, service, endpoint) (rate(zlayer_proxy_requests_total{class="5xx"}[5m]))
            / sum by (deployment, service, endpoint) (rate(zlayer_proxy_requests_total[5m])) > 0.05
          and sum by (deployment, service, endpoint) (rate(zlayer_proxy_requests_total[5m])) > 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.deployment }}/{{ $labels.service }} fail"
          description: Responses with status 5xx at the endpoint {{ $labels.endpoint }}, from the service or the proxy.
          action: "zlayer proxy slow --endpoint {{ $labels.deployment }}/{{ $labels.service }}, zlayer logs {{ $labels.deployment }}/{{ $labels.service }}"

      - alert: ZlayerServiceRestarts
        expr: max by (deployment, service) (delta(zlayer_service_restarts[15m])) > 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.deployment }}/{{ $labels.service }} keeps restarting"
          description: More than three times in 15 minutes.
          action: "zlayer why {{ $labels.deployment }}/{{ $labels.service }}"

      - alert: ZlayerJobFailed
        expr: |-
          increase(zlayer_job_runs_ended_total{state="failed"}[1h]) > 0
            or (zlayer_job_runs_ended_total{state="failed"} > 0 unless zlayer_job_runs_ended_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "a run of {{ $labels.deployment }}/{{ $labels.service }} failed in the last hour"
          description: All retries of the run are used up.
          action: "zlayer job ls {{ $labels.deployment }}/{{ $labels.service }}"

      - alert: ZlayerCertificateEnds
        expr: |-
          (min by (name, source) (zlayer_certificate_not_after_seconds) - time() < 10 * 86400)
            and on (name, source) zlayer_certificate_state{state=~"expiring|expired"} == 1
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "the certificate of {{ $labels.name }} expires in {{ $value | humanizeDuration }}"
          description: Its automatic renewal is overdue. Replace a certificate that was added by hand.
          action: "zlayer certificate ls"

      - alert: ZlayerClientsRefused
        expr: sum by (instance, reason) (rate(zlayer_proxy_refused_total{reason=~"memory|descriptors|connection-limit"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the proxy of {{ $labels.instance }} refuses clients: {{ $labels.reason }}"
          description: The proxy has reached a limit of the machine or of its settings.
          action: "zlayer proxy status"

      - alert: ZlayerDiskFull
        expr: zlayer_node_disk_bytes / zlayer_node_disk_capacity_bytes > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: A node with a full disk gets no new replicas, and databases on it may stop.
          action: "on that machine: zlayer images prune, zlayer volume ls"

      - alert: ZlayerSettingsRefused
        expr: zlayer_settings_last_reload_successful == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has invalid settings"
          description: The node keeps the previous settings, but would not start again with the new ones.
          action: "on that machine: zlayer config show"

      - alert: ZlayerBackupProblem
        expr: zlayer_backup_problem == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no recent good backup"
          description: If the disk fails now, all changes since the last good backup are lost.
          action: "on that machine: zlayer status, zlayer backup create"

      - alert: ZlayerDataBackupProblem
        expr: max by (deployment, service) (zlayer_data_backup_problem) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the data of {{ $labels.deployment }}/{{ $labels.service }} has no recent backup"
          description: Backups have failed three times or are older than the schedule allows, or changes are waiting.
          action: "zlayer status, zlayer backup create {{ $labels.deployment }}/{{ $labels.service }}"

      - alert: ZlayerStandbyMissing
        expr: max by (deployment, service) (zlayer_standby_streaming) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.deployment }}/{{ $labels.service }} has no current standby"
          description: If its node fails now, no standby can take over, or changes are lost.
          action: "zlayer status"

      - alert: ZlayerVolumeCopyProblem
        expr: max by (volume) (zlayer_volume_copy_problem) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "volume {{ $labels.volume }} is not copied to another node"
          description: Copies have failed three times. The last one is kept, but becomes older.
          action: "zlayer volume describe {{ $labels.volume }}"

      - alert: ZlayerNotifyFails
        expr: zlayer_notify_failures >= 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "no message can be sent to {{ $labels.target }}"
          description: Operators get no message there when something fails.
          action: "zlayer notify test {{ $labels.target }}"

      - alert: ZlayerRoutingSetAside
        expr: zlayer_proxy_set_aside_revision > 0 and zlayer_proxy_set_aside_revision >= zlayer_proxy_routing_revision
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the proxy of {{ $labels.instance }} does not use the newest routing"
          description: The proxy uses the previous routing, so new deploys get no requests there.
          action: "zlayer events, then roll back the last deploy: zlayer rollout undo"
