# `promtool test rules`: each alert fires for its fault, and not for what resembles it.
rule_files: [../../../zlayer/cli/monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a node that does not respond
    interval: 1m
    input_series:
      - {series: 'up{job="zlayer", instance="one"}', values: '1 1 0 0 0 0'}
      - {series: 'up{job="zlayer", instance="two"}', values: '1 0 1 1 1 1'}
      - {series: 'up{job="other", instance="one"}', values: '0x6'}
    alert_rule_test:
      - {eval_time: 3m, alertname: ZlayerNodeDown}
      - eval_time: 5m
        alertname: ZlayerNodeDown
        exp_alerts:
          - exp_labels: {severity: critical, job: zlayer, instance: one}
            exp_annotations:
              summary: one does not respond
              description: Its containers and proxy may still run, but nothing is repaired, scaled or deployed there.
              action: "on that machine: zlayer doctor, journalctl -u zlayer -n 50"

  - name: an error that lasts, one that does not, and a warning
    interval: 1m
    input_series:
      - {series: 'zlayer_problem{kind="requests", subject="shop/web", severity="error"}', values: '1x20'}
      - {series: 'zlayer_problem{kind="service", subject="shop/api", severity="error"}', values: '1 stale'}
      - {series: 'zlayer_problem{kind="disk", subject="one", severity="warning"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ZlayerProblem
        exp_alerts:
          - exp_labels: {severity: critical, kind: requests, subject: shop/web}
            exp_annotations:
              summary: "zlayer lists an error: requests shop/web"
              description: Visitors get no answer, a job does not run, a volume cannot be written, or a deploy has failed.
              action: zlayer status
      - {eval_time: 14m, alertname: ZlayerWarning}
      - eval_time: 16m
        alertname: ZlayerWarning
        exp_alerts:
          - exp_labels: {severity: warning, kind: disk, subject: one}
            exp_annotations:
              summary: "zlayer lists a warning: disk one"
              description: It causes no outage yet.
              action: zlayer status

  - name: services without replicas, with too few, asleep, and whole
    interval: 1m
    input_series:
      - {series: 'zlayer_service_replicas{deployment="shop", service="web"}', values: '2 0x20'}
      - {series: 'zlayer_service_replicas_wanted{deployment="shop", service="web"}', values: '2x21'}
      - {series: 'zlayer_service_replicas{deployment="shop", service="api"}', values: '1x21'}
      - {series: 'zlayer_service_replicas_wanted{deployment="shop", service="api"}', values: '2x21'}
      - {series: 'zlayer_service_replicas{deployment="shop", service="asleep"}', values: '0x21'}
      - {series: 'zlayer_service_replicas_wanted{deployment="shop", service="asleep"}', values: '0x21'}
    alert_rule_test:
      - {eval_time: 1m, alertname: ZlayerServiceDown}
      - eval_time: 3m
        alertname: ZlayerServiceDown
        exp_alerts:
          - exp_labels: {severity: critical, deployment: shop, service: web}
            exp_annotations:
              summary: shop/web has no ready replica
              description: Its requests wait or fail.
              action: zlayer why shop/web
      - {eval_time: 14m, alertname: ZlayerServiceDegraded}
      - eval_time: 16m
        alertname: ZlayerServiceDegraded
        exp_alerts:
          - exp_labels: {severity: warning, deployment: shop, service: api}
            exp_annotations:
              summary: shop/api has had too few replicas for 15 minutes
              description: "Ready replicas: 1: the service works with less reserve."
              action: zlayer why shop/api

  - name: a tenth of the requests fails; a hundredth, or one of a few, is no alarm
    interval: 1m
    input_series:
      - {series: 'zlayer_proxy_requests_total{deployment="shop", service="web", endpoint="http", class="2xx"}', values: '0+540x20'}
      - {series: 'zlayer_proxy_requests_total{deployment="shop", service="web", endpoint="http", class="5xx"}', values: '0+60x20'}
      - {series: 'zlayer_proxy_requests_total{deployment="shop", service="good", endpoint="http", class="2xx"}', values: '0+594x20'}
      - {series: 'zlayer_proxy_requests_total{deployment="shop", service="good", endpoint="http", class="5xx"}', values: '0+6x20'}
      - {series: 'zlayer_proxy_requests_total{deployment="shop", service="quiet", endpoint="http", class="5xx"}', values: '0+1x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: ZlayerRequestsFail
        exp_alerts:
          - exp_labels: {severity: critical, deployment: shop, service: web, endpoint: http}
            exp_annotations:
              summary: 10% of the requests to shop/web fail
              description: Responses with status 5xx at the endpoint http, from the service or the proxy.
              action: zlayer proxy slow --endpoint shop/web, zlayer logs shop/web

  - name: a crash loop; a roll, after which the new replicas begin at 0, is none
    interval: 1m
    input_series:
      - {series: 'zlayer_service_restarts{deployment="shop", service="web"}', values: '0 1 2 3 4 5 6x20'}
      - {series: 'zlayer_service_restarts{deployment="shop", service="api"}', values: '9x10 0x20'}
    alert_rule_test:
      - eval_time: 14m
        alertname: ZlayerServiceRestarts
        exp_alerts:
          - exp_labels: {severity: warning, deployment: shop, service: web}
            exp_annotations:
              summary: shop/web keeps restarting
              description: More than three times in 15 minutes.
              action: zlayer why shop/web

  - name: the very first run that fails counts, for an hour
    interval: 1m
    input_series:
      - {series: 'zlayer_job_runs_ended_total{deployment="shop", service="backup", state="failed"}', values: '_x5 1x100'}
      - {series: 'zlayer_job_runs_ended_total{deployment="shop", service="backup", state="succeeded"}', values: '0+1x100'}
    alert_rule_test:
      - {eval_time: 4m, alertname: ZlayerJobFailed}
      - eval_time: 10m
        alertname: ZlayerJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, deployment: shop, service: backup, state: failed}
            exp_annotations:
              summary: a run of shop/backup failed in the last hour
              description: All retries of the run are used up.
              action: zlayer job ls shop/backup
      - {eval_time: 80m, alertname: ZlayerJobFailed}

  - name: a run that fails after the counting process has restarted counts, too
    interval: 1m
    input_series:
      - {series: 'zlayer_job_runs_ended_total{deployment="shop", service="backup", state="failed"}', values: '5x130 _x3 1x100'}
    alert_rule_test:
      - {eval_time: 130m, alertname: ZlayerJobFailed}
      - eval_time: 140m
        alertname: ZlayerJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, deployment: shop, service: backup, state: failed}
            exp_annotations:
              summary: a run of shop/backup failed in the last hour
              description: All retries of the run are used up.
              action: zlayer job ls shop/backup
      - {eval_time: 200m, alertname: ZlayerJobFailed}

  - name: certificates whose renewal is overdue; one of six days and one of the cluster's own are far from it
    interval: 1m
    input_series:
      - {series: 'zlayer_certificate_not_after_seconds{name="old.example", source="acme"}', values: '435600x70'}
      - {series: 'zlayer_certificate_state{name="old.example", source="acme", state="expiring"}', values: '1x70'}
      - {series: 'zlayer_certificate_not_after_seconds{name="short.example", source="acme"}', values: '435600x70'}
      - {series: 'zlayer_certificate_state{name="short.example", source="acme", state="ok"}', values: '1x70'}
      - {series: 'zlayer_certificate_not_after_seconds{name="added.example", source="manual"}', values: '2592000x70'}
      - {series: 'zlayer_certificate_state{name="added.example", source="manual", state="expiring"}', values: '1x70'}
      - {series: 'zlayer_certificate_not_after_seconds{name="own.example", source="self-signed"}', values: '259200x70'}
      - {series: 'zlayer_certificate_state{name="own.example", source="self-signed", state="ok"}', values: '1x70'}
    alert_rule_test:
      - eval_time: 1h
        alertname: ZlayerCertificateEnds
        exp_alerts:
          - exp_labels: {severity: critical, name: old.example, source: acme}
            exp_annotations:
              summary: the certificate of old.example expires in 5d 0h 0m 0s
              description: Its automatic renewal is overdue. Replace a certificate that was added by hand.
              action: zlayer certificate ls

  - name: a reload that was refused, until one is taken
    interval: 1m
    input_series:
      - {series: 'zlayer_settings_last_reload_successful{instance="one"}', values: '1 0x10 1x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: ZlayerSettingsRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: one}
            exp_annotations:
              summary: one has invalid settings
              description: The node keeps the previous settings, but would not start again with the new ones.
              action: "on that machine: zlayer config show"
      - {eval_time: 15m, alertname: ZlayerSettingsRefused}

  - name: a proxy at its limits, and one that cannot take its routing
    interval: 1m
    input_series:
      - {series: 'zlayer_proxy_refused_total{instance="one", reason="memory"}', values: '0+5x20'}
      - {series: 'zlayer_proxy_refused_total{instance="one", reason="no-route"}', values: '0+5x20'}
      - {series: 'zlayer_proxy_set_aside_revision{instance="one"}', values: '0 77x20'}
      - {series: 'zlayer_proxy_routing_revision{instance="one"}', values: '70x20'}
      - {series: 'zlayer_proxy_set_aside_revision{instance="two"}', values: '0x20'}
      - {series: 'zlayer_proxy_routing_revision{instance="two"}', values: '70x20'}
      - {series: 'zlayer_proxy_set_aside_revision{instance="mended"}', values: '60x20'}
      - {series: 'zlayer_proxy_routing_revision{instance="mended"}', values: '70x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ZlayerClientsRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: one, reason: memory}
            exp_annotations:
              summary: "the proxy of one refuses clients: memory"
              description: The proxy has reached a limit of the machine or of its settings.
              action: zlayer proxy status
      - eval_time: 10m
        alertname: ZlayerRoutingSetAside
        exp_alerts:
          - exp_labels: {severity: critical, instance: one}
            exp_annotations:
              summary: the proxy of one does not use the newest routing
              description: The proxy uses the previous routing, so new deploys get no requests there.
              action: "zlayer events, then roll back the last deploy: zlayer rollout undo"

  - name: backups that fail for hours; one that is made good soon is no alarm
    interval: 2m
    input_series:
      - {series: 'zlayer_backup_problem{instance="one"}', values: '0 1x100'}
      - {series: 'zlayer_backup_problem{instance="two"}', values: '0 1x30 0x70'}
    alert_rule_test:
      - {eval_time: 1h, alertname: ZlayerBackupProblem}
      - eval_time: 3h
        alertname: ZlayerBackupProblem
        exp_alerts:
          - exp_labels: {severity: warning, instance: one}
            exp_annotations:
              summary: one has no recent good backup
              description: If the disk fails now, all changes since the last good backup are lost.
              action: "on that machine: zlayer status, zlayer backup create"

  - name: a disk that is nearly full
    interval: 1m
    input_series:
      - {series: 'zlayer_node_disk_bytes{instance="one"}', values: '95x30'}
      - {series: 'zlayer_node_disk_capacity_bytes{instance="one"}', values: '100x30'}
      - {series: 'zlayer_node_disk_bytes{instance="two"}', values: '80x30'}
      - {series: 'zlayer_node_disk_capacity_bytes{instance="two"}', values: '100x30'}
    alert_rule_test:
      - {eval_time: 14m, alertname: ZlayerDiskFull}
      - eval_time: 16m
        alertname: ZlayerDiskFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: one}
            exp_annotations:
              summary: the disk of one is 95% full
              description: A node with a full disk gets no new replicas, and databases on it may stop.
              action: "on that machine: zlayer images prune, zlayer volume ls"
