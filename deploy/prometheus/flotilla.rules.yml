# Alerts for a flotilla cluster. Each says what is wrong and what to do; flotilla.tests.yml has an example
# of each. A cluster is what one job scrapes.
groups:
  - name: flotilla
    rules:
      - alert: FlotillaGroupNotServing
        # No replica of the group has had recent contact with a confirmed leader.
        expr: min by (job, group) (flotilla_group_lag_seconds) > 5
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Group {{ $labels.group }} has no leader confirmed by a quorum
          description: >-
            Its keys can be neither read nor written. Start the nodes that are down: `flotilla status` shows which, and
            `flotilla doctor` shows why they cannot connect. Do not wipe any data directory meanwhile.

      - alert: FlotillaNodeDown
        expr: up{job="flotilla"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.instance }} does not answer
          description: >-
            Its groups stay available while they have a quorum. Check its log, and restart it with the same
            directory.

      - alert: FlotillaNodeNotReady
        expr: flotilla_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} is running but not ready
          description: "To see what the node is waiting for, run `flotilla ready --nodes {{ $labels.instance }}`."

      - alert: FlotillaChunksLost
        expr: max by (job) (flotilla_chunks_lost) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} chunks have no intact copy on any running node"
          description: >-
            Start the nodes that are down, and empty no disk. `flotilla damage list` names the files, topic offsets and time
            ranges that cannot be read.

      - alert: FlotillaChunksLackCopies
        expr: max by (job) (flotilla_chunks_under_replicated) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} chunks have too few copies"
          description: >-
            Take no node down. `flotilla status` shows whether repair is under way, or a node is down or full.

      - alert: FlotillaValuesDamaged
        expr: flotilla_value_damaged_files > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.instance }} cannot replace {{ $value }} damaged value files
          description: >-
            Start the nodes that are down. The node's log names the keys that no replica has; a write or a delete replaces them.

      - alert: FlotillaRefusesData
        expr: flotilla_refuses_data == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.instance }} rejects new data because it is short of {{ $labels.shortage }}
          description: >-
            Reads and deletes still work. Delete keys or add capacity; the node then accepts writes again automatically.

      - alert: FlotillaDiskLow
        expr: flotilla_disk_low == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The disk of node {{ $labels.instance }} is nearly full
          description: >-
            Free disk space before the node rejects new data. The free space is flotilla_disk_room_bytes, of which
            flotilla_disk_needed_bytes are reserved and unavailable for new data.

      - alert: FlotillaDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(flotilla_log_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Log syncs take {{ $value | humanizeDuration }} on node {{ $labels.instance }}"
          description: >-
            Every write waits for a sync on a majority of disks. Check what else writes to this disk, or replace it.

      - alert: FlotillaReplicaLags
        expr: >-
          flotilla_group_lag_seconds > 30
          and on (job, group) min by (job, group) (flotilla_group_lag_seconds) <= 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} has lost contact with the leader of group {{ $labels.group }}"
          description: >-
            The group has one working replica fewer. Check the node's log and the network between it and the leader.

      - alert: FlotillaLeadersChange
        expr: max by (job, group) (changes(flotilla_group_term[15m])) > 4
        labels: { severity: warning }
        annotations:
          summary: "Group {{ $labels.group }} has held {{ $value }} elections in 15 minutes"
          description: >-
            The group serves no requests during an election. Nodes lack CPU time, disks stall, or the network loses
            packets: raise raft.election_timeout_ms_min and _max if you cannot fix the cause.

      - alert: FlotillaRequestsFail
        expr: >-
          sum by (job) (rate(flotilla_http_requests_total{status=~"5..",route!~"/readyz|/healthz"}[5m]))
          / sum by (job) (rate(flotilla_http_requests_total{route!~"/readyz|/healthz"}[5m])) > 0.02
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail"
          description: >-
            `sum by (route, status) (rate(flotilla_http_requests_total[5m]))` shows which; the nodes' logs show why.

      - alert: FlotillaClocksDiffer
        # Compares each clock's offset from Prometheus's clock.
        expr: >-
          max by (job) (flotilla_clock_seconds - timestamp(flotilla_clock_seconds))
          - min by (job) (flotilla_clock_seconds - timestamp(flotilla_clock_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The nodes' clocks are {{ $value | humanizeDuration }} apart"
          description: >-
            Keys are safe, and leases use cluster time, but schedules run early or late and log timestamps mislead. Use
            chrony or systemd-timesyncd to synchronise the clocks.

      - alert: FlotillaVisitorCertificateOrderFails
        expr: max without (instance) (flotilla_certificates_failing) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Certificates for visitors whose order fails: {{ $value }}"
          description: >-
            The nodes keep the old certificate and retry. `flotilla doctor` shows the authority's reason.

      - alert: FlotillaVisitorCertificateExpires
        expr: max without (instance) (flotilla_certificates_expiring) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Certificates for visitors that expire soon: {{ $value }}"
          description: >-
            `flotilla cert list` names them. Replace them with `flotilla cert add` or `flotilla cert renew`.

      - alert: FlotillaVisitorCertificateUnusable
        expr: max without (instance) (flotilla_certificates_unusable) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Certificates for visitors that are expired or locked: {{ $value }}"
          description: >-
            Browsers refuse these sites. `flotilla doctor` names the certificates, and says how to replace them.

      # The threshold depends on both days and share of lifetime left, because one-day certificates are renewed automatically.
      - alert: FlotillaCertificateExpires
        expr: >-
          flotilla_certificate_expires_timestamp_seconds - time()
          < clamp_max((flotilla_certificate_expires_timestamp_seconds - flotilla_certificate_not_before_timestamp_seconds) / 4, 14 * 86400)
          >= clamp_max((flotilla_certificate_expires_timestamp_seconds - flotilla_certificate_not_before_timestamp_seconds) / 10, 3 * 86400)
        labels: { severity: warning }
        annotations:
          summary: "A certificate that node {{ $labels.instance }} presents expires in {{ $value | humanizeDuration }}"
          description: >-
            After that, clients and other nodes cannot connect to it. Create new certificates, for example with `flotilla cert`, and
            replace the old ones: the node loads them within seconds, without a restart.

      - alert: FlotillaCertificateExpires
        expr: >-
          flotilla_certificate_expires_timestamp_seconds - time()
          < clamp_max((flotilla_certificate_expires_timestamp_seconds - flotilla_certificate_not_before_timestamp_seconds) / 10, 3 * 86400)
        labels: { severity: critical }
        annotations:
          summary: "A certificate that node {{ $labels.instance }} presents expires in only {{ $value | humanizeDuration }}"
          description: >-
            Replace it today, for example with `flotilla cert`, or clients and other nodes will be unable to connect.

      - alert: FlotillaFilesShort
        expr: process_open_fds{job="flotilla"} / process_max_fds{job="flotilla"} > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} is close to its limit of open files and connections
          description: Raise the hard limit (LimitNOFILE= of its unit, ulimit -Hn), and restart the node.

      # Scanners try host names at any public port.
      - alert: FlotillaRefusesClients
        expr: increase(flotilla_refusals_total{kind!="host name"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} keeps turning clients away: {{ $labels.kind }}"
          description: "`flotilla doctor` names the cause and the setting to change, and the node's log the clients."

      # The minimum, because a node that is cut off does not learn of new backups.
      - alert: FlotillaBackupOverdue
        expr: min by (job) (flotilla_backup_age_seconds >= 0) > max by (job) (flotilla_backup_age_limit_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No good backup for {{ $value | humanizeDuration }}"
          description: "`flotilla backup schedule` shows the last good backup, and why scheduled ones fail."

      - alert: FlotillaRestorePointOverdue
        expr: min by (job) (flotilla_restore_point_age_seconds >= 0) > max by (job) (flotilla_restore_point_age_limit_seconds >= 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No restore point for {{ $value | humanizeDuration }}"
          description: "`flotilla restore-point schedule` shows the last point and the last error."

      - alert: FlotillaReleasesDiffer
        expr: count by (job) (count by (job, version) (flotilla_build_info)) > 1
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "{{ $value }} releases run in one cluster"
          description: Finish the rolling upgrade.

      - alert: FlotillaServiceFails
        expr: increase(flotilla_service_failures_total[15m]) > 5
        labels: { severity: warning }
        annotations:
          summary: "Service {{ $labels.service }} fails repeatedly on node {{ $labels.instance }}"
          description: "`GET /v1/services` on the node shows the failing part and its last error."

  # The same lag in milliseconds, for queries that use that name.
  - name: flotilla-names
    rules:
      - record: flotilla_group_lag_ms
        expr: flotilla_group_lag_seconds * 1000
