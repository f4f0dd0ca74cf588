# promtool test rules deploy/prometheus/flotilla.tests.yml
rule_files: [flotilla.rules.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster fires no alert
    interval: 15s
    input_series:
      - { series: 'up{job="flotilla",instance="n1"}', values: "1x240" }
      - { series: 'flotilla_ready{job="flotilla",instance="n1"}', values: "1x240" }
      - { series: 'flotilla_group_lag_seconds{job="flotilla",instance="n1",group="1"}', values: "0.1x240" }
      - { series: 'flotilla_group_lag_seconds{job="flotilla",instance="n2",group="1"}', values: "0.2x240" }
      - { series: 'flotilla_group_term{job="flotilla",instance="n1",group="1"}', values: "3x200 4x39" }
      - { series: 'flotilla_refuses_data{job="flotilla",instance="n1",shortage="disk"}', values: "0x240" }
      - { series: 'flotilla_disk_low{job="flotilla",instance="n1"}', values: "0x240" }
      - { series: 'flotilla_chunks_lost{job="flotilla",instance="n1"}', values: "0x240" }
      # A repair of five minutes.
      - { series: 'flotilla_chunks_under_replicated{job="flotilla",instance="n1"}', values: "0x99 9x20 0x119" }
      - { series: 'flotilla_log_sync_seconds_bucket{job="flotilla",instance="n1",le="0.001024"}', values: "0+60x240" }
      - { series: 'flotilla_log_sync_seconds_bucket{job="flotilla",instance="n1",le="+Inf"}', values: "0+60x240" }
      - { series: 'flotilla_clock_seconds{job="flotilla",instance="n1"}', values: "0.01+15x240" }
      - { series: 'flotilla_clock_seconds{job="flotilla",instance="n2"}', values: "0.3+15x240" }
      - { series: 'flotilla_certificate_expires_timestamp_seconds{job="flotilla",instance="n1"}', values: "2000000x240" }
      - { series: 'flotilla_certificate_not_before_timestamp_seconds{job="flotilla",instance="n1"}', values: "0x240" }
      - { series: 'flotilla_certificate_expires_timestamp_seconds{job="flotilla",instance="n2"}', values: "Inf+0x240" }
      - { series: 'flotilla_certificate_not_before_timestamp_seconds{job="flotilla",instance="n2"}', values: "-Inf+0x240" }
      # A one-day certificate.
      - { series: 'flotilla_certificate_expires_timestamp_seconds{job="flotilla",instance="n3"}', values: "86400x240" }
      - { series: 'flotilla_certificate_not_before_timestamp_seconds{job="flotilla",instance="n3"}', values: "0x240" }
      - { series: 'process_open_fds{job="flotilla",instance="n1"}', values: "100x240" }
      - { series: 'process_max_fds{job="flotilla",instance="n1"}', values: "1024x240" }
      - { series: 'flotilla_build_info{job="flotilla",instance="n1",version="0.1.0"}', values: "1x240" }
      - { series: 'flotilla_build_info{job="flotilla",instance="n2",version="0.1.0"}', values: "1x240" }
      - { series: 'flotilla_service_failures_total{job="flotilla",instance="n1",service="web",task="follow"}', values: "2x240" }
      - { series: 'flotilla_http_requests_total{job="flotilla",instance="n1",route="/v1/batch",method="POST",status="200"}', values: "0+1000x240" }
      - { series: 'flotilla_http_requests_total{job="flotilla",instance="n1",route="/v1/batch",method="POST",status="503"}', values: "0+1x240" }
      # Readiness probes get this status while a node is not ready.
      - { series: 'flotilla_http_requests_total{job="flotilla",instance="n1",route="/readyz",method="GET",status="503"}', values: "0+500x240" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 1h, exp_samples: [] }
      - expr: flotilla_group_lag_ms
        eval_time: 1h
        exp_samples:
          - { labels: 'flotilla_group_lag_ms{job="flotilla",instance="n1",group="1"}', value: 100 }
          - { labels: 'flotilla_group_lag_ms{job="flotilla",instance="n2",group="1"}', value: 200 }

  - name: each alert fires on its condition
    interval: 15s
    input_series:
      # Group 1 has lost its quorum, and one node has never seen a leader; one replica of group 2 is partitioned.
      - { series: 'flotilla_group_lag_seconds{job="flotilla",instance="n1",group="1"}', values: "0+15x240" }
      - { series: 'flotilla_group_lag_seconds{job="flotilla",instance="n2",group="1"}', values: "Inf+0x240" }
      - { series: 'flotilla_group_lag_seconds{job="flotilla",instance="n1",group="2"}', values: "0.1x240" }
      - { series: 'flotilla_group_lag_seconds{job="flotilla",instance="n2",group="2"}', values: "Inf+0x240" }
      - { series: 'flotilla_group_term{job="flotilla",instance="n1",group="1"}', values: "3+1x240" }
      - { series: 'up{job="flotilla",instance="n3"}', values: "0x240" }
      - { series: 'flotilla_ready{job="flotilla",instance="n1"}', values: "0x240" }
      - { series: 'flotilla_refuses_data{job="flotilla",instance="n1",shortage="disk"}', values: "1x240" }
      - { series: 'flotilla_disk_low{job="flotilla",instance="n1"}', values: "1x240" }
      - { series: 'flotilla_log_sync_seconds_bucket{job="flotilla",instance="n1",le="0.131072"}', values: "0+50x240" }
      - { series: 'flotilla_log_sync_seconds_bucket{job="flotilla",instance="n1",le="0.262144"}', values: "0+60x240" }
      - { series: 'flotilla_log_sync_seconds_bucket{job="flotilla",instance="n1",le="+Inf"}', values: "0+60x240" }
      - { series: 'flotilla_clock_seconds{job="flotilla",instance="n1"}', values: "0+15x240" }
      - { series: 'flotilla_clock_seconds{job="flotilla",instance="n2"}', values: "7+15x240" }
      - { series: 'flotilla_certificate_expires_timestamp_seconds{job="flotilla",instance="n1"}', values: "1000000x240" }
      - { series: 'flotilla_certificate_not_before_timestamp_seconds{job="flotilla",instance="n1"}', values: "-7000000x240" }
      - { series: 'flotilla_certificate_expires_timestamp_seconds{job="flotilla",instance="n2"}', values: "100000x240" }
      - { series: 'flotilla_certificate_not_before_timestamp_seconds{job="flotilla",instance="n2"}', values: "-7000000x240" }
      # A one-day certificate with an hour left.
      - { series: 'flotilla_certificate_expires_timestamp_seconds{job="flotilla",instance="n4"}', values: "7200x240" }
      - { series: 'flotilla_certificate_not_before_timestamp_seconds{job="flotilla",instance="n4"}', values: "-79200x240" }
      - { series: 'process_open_fds{job="flotilla",instance="n1"}', values: "1000x240" }
      - { series: 'process_max_fds{job="flotilla",instance="n1"}', values: "1024x240" }
      - { series: 'flotilla_build_info{job="flotilla",instance="n1",version="0.1.0"}', values: "1x300" }
      - { series: 'flotilla_build_info{job="flotilla",instance="n2",version="0.2.0"}', values: "1x300" }
      - { series: 'flotilla_service_failures_total{job="flotilla",instance="n1",service="web",task="follow"}', values: "0+1x240" }
      - { series: 'flotilla_chunks_lost{job="flotilla",instance="n1"}', values: "2x240" }
      - { series: 'flotilla_chunks_under_replicated{job="flotilla",instance="n1"}', values: "9x240" }
      - { series: 'flotilla_value_damaged_files{job="flotilla",instance="n1"}', values: "1x240" }
      - { series: 'flotilla_http_requests_total{job="flotilla",instance="n1",route="/v1/batch",method="POST",status="200"}', values: "0+90x240" }
      - { series: 'flotilla_http_requests_total{job="flotilla",instance="n1",route="/v1/batch",method="POST",status="503"}', values: "0+10x240" }
    promql_expr_test:
      - expr: count by (alertname, group, instance) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="FlotillaGroupNotServing",group="1"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeDown",instance="n3"}', value: 1 }
          - { labels: '{alertname="FlotillaNodeNotReady",instance="n1"}', value: 1 }
          - { labels: '{alertname="FlotillaChunksLost"}', value: 1 }
          - { labels: '{alertname="FlotillaChunksLackCopies"}', value: 1 }
          - { labels: '{alertname="FlotillaValuesDamaged",instance="n1"}', value: 1 }
          - { labels: '{alertname="FlotillaRefusesData",instance="n1"}', value: 1 }
          - { labels: '{alertname="FlotillaDiskLow",instance="n1"}', value: 1 }
          - { labels: '{alertname="FlotillaDiskSlow",instance="n1"}', value: 1 }
          - { labels: '{alertname="FlotillaReplicaLags",group="2",instance="n2"}', value: 1 }
          - { labels: '{alertname="FlotillaLeadersChange",group="1"}', value: 1 }
          - { labels: '{alertname="FlotillaRequestsFail"}', value: 1 }
          - { labels: '{alertname="FlotillaClocksDiffer"}', value: 1 }
          - { labels: '{alertname="FlotillaCertificateExpires",instance="n1"}', value: 1 }
          - { labels: '{alertname="FlotillaCertificateExpires",instance="n2"}', value: 1 }
          - { labels: '{alertname="FlotillaCertificateExpires",instance="n4"}', value: 1 }
          - { labels: '{alertname="FlotillaFilesShort",instance="n1"}', value: 1 }
          - { labels: '{alertname="FlotillaReleasesDiffer"}', value: 1 }
          - { labels: '{alertname="FlotillaServiceFails",instance="n1"}', value: 1 }

  - name: refusals alert only while they go on
    interval: 1m
    input_series:
      - { series: 'flotilla_refusals_total{instance="n1",kind="connection"}', values: 0+1x20 }
      - { series: 'flotilla_refusals_total{instance="n2",kind="connection"}', values: 0+0x15 9+0x4 }
      - { series: 'flotilla_refusals_total{instance="n3",kind="host name"}', values: 0+1x20 }
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="FlotillaRefusesClients",alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{instance="n1"}', value: 1 }

  - name: a backup is overdue only if no node knows of a recent one
    interval: 1m
    input_series:
      - { series: 'flotilla_backup_age_seconds{job="late",instance="n1"}', values: 10800+60x20 }
      - { series: 'flotilla_backup_age_seconds{job="late",instance="n2"}', values: -1+0x20 }
      - { series: 'flotilla_backup_age_seconds{job="fresh",instance="n1"}', values: 0+60x20 }
      - { series: 'flotilla_backup_age_seconds{job="fresh",instance="n2"}', values: 10800+60x20 }
      - { series: 'flotilla_backup_age_seconds{job="never",instance="n1"}', values: -1+0x20 }
      - { series: 'flotilla_backup_age_limit_seconds{job="late",instance="n1"}', values: 10800+0x20 }
      - { series: 'flotilla_backup_age_limit_seconds{job="fresh",instance="n1"}', values: 10800+0x20 }
      - { series: 'flotilla_backup_age_limit_seconds{job="never",instance="n1"}', values: 176400+0x20 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="FlotillaBackupOverdue",job="late"}', value: 1 }

  - name: a restore point is overdue only if one is expected, and no node knows of a recent one
    interval: 1m
    input_series:
      - { series: 'flotilla_restore_point_age_seconds{job="late",instance="n1"}', values: 480+60x20 }
      - { series: 'flotilla_restore_point_age_seconds{job="fresh",instance="n1"}', values: 30+0x20 }
      - { series: 'flotilla_restore_point_age_seconds{job="fresh",instance="n2"}', values: 480+60x20 }
      - { series: 'flotilla_restore_point_age_seconds{job="stopped",instance="n1"}', values: 480+60x20 }
      - { series: 'flotilla_restore_point_age_limit_seconds{job="late",instance="n1"}', values: 480+0x20 }
      - { series: 'flotilla_restore_point_age_limit_seconds{job="fresh",instance="n1"}', values: 480+0x20 }
      - { series: 'flotilla_restore_point_age_limit_seconds{job="stopped",instance="n1"}', values: -1+0x20 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="FlotillaRestorePointOverdue",job="late"}', value: 1 }

  - name: visitor certificates alert once per cluster, and not for an order that a retry completes
    interval: 1m
    input_series:
      - { series: 'flotilla_certificates_failing{job="broken",instance="n1"}', values: 1+0x40 }
      - { series: 'flotilla_certificates_failing{job="broken",instance="n2"}', values: 1+0x40 }
      - { series: 'flotilla_certificates_expiring{job="broken",instance="n1"}', values: 1+0x40 }
      - { series: 'flotilla_certificates_unusable{job="broken",instance="n1"}', values: 1+0x40 }
      - { series: 'flotilla_certificates_unusable{job="broken",instance="n2"}', values: 0+0x40 }
      - { series: 'flotilla_certificates_failing{job="retried",instance="n1"}', values: 0+0x20 1+0x15 0+0x3 }
      - { series: 'flotilla_certificates_expiring{job="retried",instance="n1"}', values: 0+0x40 }
      - { series: 'flotilla_certificates_unusable{job="retried",instance="n1"}', values: 0+0x40 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="FlotillaVisitorCertificateOrderFails",job="broken"}', value: 1 }
          - { labels: '{alertname="FlotillaVisitorCertificateExpires",job="broken"}', value: 1 }
          - { labels: '{alertname="FlotillaVisitorCertificateUnusable",job="broken"}', value: 1 }
