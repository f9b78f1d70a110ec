# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: dropped history fires an alert
    interval: 1m
    input_series:
      - { series: 'umbel_history_dropped_total{job="umbel", instance="a", reason="no_room"}', values: '0x5 7x10' }
      - { series: 'umbel_history_evicted_files_total{job="umbel", instance="a"}', values: '0x5 1x10' }
      - { series: 'umbel_history_damaged_files_total{job="umbel", instance="a"}', values: '0x15' }
    alert_rule_test:
      - { alertname: UmbelHistoryDrops, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelHistoryDrops
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, reason: no_room }
            exp_annotations:
              summary: 'a drops history: no_room'
              action: 'check its log, its free disk space, and `history.max_size`'
      - { alertname: UmbelHistoryLosesFiles, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelHistoryLosesFiles
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: 'a deleted history before the end of its retention period, or found it damaged'
              action: 'its log names the files and the reason'

  - name: a lasting ClickHouse failure fires an alert
    interval: 1m
    input_series:
      - { series: 'umbel_history_clickhouse_failing{job="umbel", instance="a"}', values: '1x10' }
    alert_rule_test:
      - { alertname: UmbelClickHouseFails, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelClickHouseFails
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: ticket, job: umbel, instance: a }
            exp_annotations:
              summary: 'a cannot use a ClickHouse server'
              action: '`umbel ctl node list` shows the cause; fix it before the history spool is full'

  - name: a node that stalls for minutes fires an alert, but a brief stall does not
    interval: 1m
    input_series:
      - { series: 'umbel_cluster_local_health_multiplier{instance="a"}', values: '6x10' }
      - { series: 'umbel_cluster_local_health_multiplier{instance="b"}', values: '1x7 6x3' }
    alert_rule_test:
      - alertname: UmbelNodeStalls
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: 'a runs its timers late, and waits 6 times as long for silent nodes'
              action: 'check what uses its CPU, whether its container is throttled, and whether it swaps'

  - name: a fifth of the fleet is offline while all nodes are up
    interval: 15s
    input_series:
      - { series: 'up{job="umbel", instance="a"}', values: '1x40' }
      - { series: 'up{job="umbel", instance="b"}', values: '1x40' }
      - { series: 'umbel_fleet_clients{instance="a", kind="device", presence="online"}', values: '40x40' }
      - { series: 'umbel_fleet_clients{instance="a", kind="device", presence="offline"}', values: '10x40' }
      - { series: 'umbel_fleet_clients{instance="b", kind="device", presence="online"}', values: '40x40' }
      - { series: 'umbel_fleet_clients{instance="b", kind="device", presence="stale"}', values: '10x40' }
      - { series: 'umbel_fleet_clients{instance="b", kind="device", presence="never"}', values: '500x40' }
    promql_expr_test:
      - expr: umbel:fleet_offline:ratio
        eval_time: 2m
        exp_samples: [{ labels: 'umbel:fleet_offline:ratio', value: 0.2 }]
    alert_rule_test:
      - { alertname: UmbelFleetOffline, eval_time: 1m, exp_alerts: [] }
      - alertname: UmbelFleetOffline
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: 20% of the devices are offline
              action: 'look for a common site, region or network with `umbel ctl device list --state offline`'

  - name: neither a tiny fleet nor a failed node fires the fleet alert
    interval: 15s
    input_series:
      - { series: 'up{job="umbel", instance="a"}', values: '1x40' }
      - { series: 'umbel_fleet_clients{instance="a", kind="device", presence="online"}', values: '2x40' }
      - { series: 'umbel_fleet_clients{instance="a", kind="device", presence="offline"}', values: '1x40' }
    alert_rule_test:
      - { alertname: UmbelFleetOffline, eval_time: 5m, exp_alerts: [] }

  - name: a node is down
    interval: 15s
    input_series:
      - { series: 'up{job="umbel", instance="a"}', values: '1x40' }
      - { series: 'up{job="umbel", instance="b"}', values: '1x8 0x32' }
      - { series: 'umbel_cluster_peers{instance="a", reach="gone"}', values: '0x9 1x31' }
      - { series: 'umbel_fleet_clients{instance="a", kind="device", presence="online"}', values: '50x40' }
      - { series: 'umbel_fleet_clients{instance="a", kind="device", presence="stale"}', values: '50x40' }
    alert_rule_test:
      - { alertname: UmbelNodeDown, eval_time: 2m, exp_alerts: [] }
      - alertname: UmbelNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: page, job: umbel, instance: b }
            exp_annotations:
              summary: node b does not answer
              action: 'restart it: a standalone node serves no clients while it is down; in a cluster the other nodes take over, but a second failure would stop shards'
      # This case has its own alert, so the other alerts do not fire.
      - { alertname: UmbelFleetOffline, eval_time: 9m, exp_alerts: [] }
      - { alertname: UmbelNodesSeparated, eval_time: 9m, exp_alerts: [] }

  - name: all nodes are up, but one cannot reach another
    interval: 15s
    input_series:
      - { series: 'up{job="umbel", instance="a"}', values: '1x40' }
      - { series: 'up{job="umbel", instance="b"}', values: '1x40' }
      - { series: 'up{job="umbel", instance="c"}', values: '1x40' }
      - { series: 'umbel_cluster_peers{instance="a", reach="unreachable"}', values: '1x40' }
      - { series: 'umbel_cluster_peers{instance="a", reach="connected"}', values: '1x40' }
      - { series: 'umbel_cluster_peers{instance="b", reach="connected"}', values: '2x40' }
    alert_rule_test:
      - alertname: UmbelNodesSeparated
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: node a cannot reach 1 other nodes, although all nodes are up
              action: 'check TCP and UDP on the cluster port between the nodes, in both directions'

  - name: shards without an owner
    interval: 15s
    input_series:
      - { series: 'umbel_cluster_shards_without_owner{instance="a"}', values: '0x4 1 0x10 3x25' }
      - { series: 'umbel_cluster_shards_without_owner{instance="b"}', values: '0x40' }
    alert_rule_test:
      # A failover completes before an alert fires.
      - { alertname: UmbelShardsWithoutOwner, eval_time: 90s, exp_alerts: [] }
      - alertname: UmbelShardsWithoutOwner
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: 3 shards have no owner
              action: 'see `umbel ctl shard list --trouble`: bring back the nodes that hold their replicas'

  - name: the clock of one node is behind
    interval: 15s
    input_series:
      - { series: 'umbel_cluster_clock_offset_seconds{instance="a"}', values: '0.01x8 -30x32' }
      - { series: 'umbel_cluster_clock_offset_seconds{instance="b"}', values: '-0.01x8 30x32' }
    alert_rule_test:
      - { alertname: UmbelClocksDiffer, eval_time: 2m, exp_alerts: [] }
      - alertname: UmbelClocksDiffer
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: 'the clocks of two nodes are 30s apart: times in shadows and logs are wrong, and certificates and logins are accepted too early or too long'
              action: 'see `umbel ctl node list` for the node with the wrong clock, and set the clock with chrony or NTP'

  - name: quarantined shards and a full disk
    interval: 15s
    input_series:
      - { series: 'umbel_shard_groups{instance="a", state="quarantined"}', values: '0x4 2x36' }
      - { series: 'umbel_disk_full{instance="a"}', values: '0x4 1x36' }
      - { series: 'umbel_disk_full{instance="b"}', values: '0x40' }
    alert_rule_test:
      - { alertname: UmbelShardQuarantined, eval_time: 30s, exp_alerts: [] }
      - alertname: UmbelShardQuarantined
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: page, instance: a, state: quarantined }
            exp_annotations:
              summary: '2 shards of a are quarantined: their storage may be damaged'
              action: 'see the log for the file and the reason; a shard with other replicas is rebuilt, otherwise restore a backup'
      - alertname: UmbelDiskFull
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: 'the disk of a is full: the node rejects writes'
              action: 'free disk space: the node resumes without a restart'

  - name: a disk that fills up
    interval: 15s
    input_series:
      - { series: 'umbel_disk_free_bytes{instance="a"}', values: '1073741824x20 536870912x80' }
      - { series: 'umbel_disk_warning_bytes{instance="a"}', values: '805306368x100' }
      - { series: 'umbel_disk_free_bytes{instance="b"}', values: '1073741824x100' }
      - { series: 'umbel_disk_warning_bytes{instance="b"}', values: '536870912x100' }
    alert_rule_test:
      - alertname: UmbelDiskFillsUp
        eval_time: 24m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: '512MiB are free on the disk of a: the node will soon reject writes'
              action: 'free disk space; the node rejects writes when only `storage.reserve` is left'

  - name: a slow disk
    interval: 15s
    input_series:
      - { series: 'umbel_log_disk_slow{instance="a"}', values: '0x30 1x30' }
      - { series: 'umbel_log_disk_slow{instance="b"}', values: '0x60' }
      - { series: 'umbel_memory_shedding_stage{instance="a"}', values: '0x30 2x30' }
      - { series: 'umbel_memory_shedding_stage{instance="b"}', values: '0x60' }
      - { series: 'umbel_tls_reload_failed{instance="b"}', values: '0x30 1x30' }
      - { series: 'umbel_log_flush_seconds_bucket{instance="a", le="0.1"}', values: '0+90x60' }
      - { series: 'umbel_log_flush_seconds_bucket{instance="a", le="0.5"}', values: '0+100x60' }
      - { series: 'umbel_log_flush_seconds_bucket{instance="a", le="+Inf"}', values: '0+100x60' }
      - { series: 'umbel_log_flush_seconds_bucket{instance="b", le="0.1"}', values: '0+100x60' }
      - { series: 'umbel_log_flush_seconds_bucket{instance="b", le="0.5"}', values: '0+100x60' }
      - { series: 'umbel_log_flush_seconds_bucket{instance="b", le="+Inf"}', values: '0+100x60' }
    alert_rule_test:
      - alertname: UmbelFlushSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: the p99 flush latency is 460ms on a
              action: 'look for other load on this disk; every acknowledgement waits for it'
      - alertname: UmbelDiskSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: 'the disk of a is slow: other nodes own its shards'
              action: 'look for other load on this disk, or replace it: shards come back after the disk has been healthy for a while'
      - alertname: UmbelSheddingLoad
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: a is near its memory limit and sheds load
              action: 'add memory or nodes; the node''s log says which load it rejects'
      - alertname: UmbelCertificatesNotReloaded
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: b }
            exp_annotations:
              summary: 'b still uses its previous certificates: the certificate files cannot be loaded'
              action: 'its log names the file and the reason; fix the file, or send SIGHUP to retry'

  - name: forged gossip, open files and panics
    interval: 15s
    input_series:
      - { series: 'umbel_gossip_refused_total{instance="a", reason="forged"}', values: '0+10x60' }
      - { series: 'umbel_gossip_refused_total{instance="b", reason="stale"}', values: '0+100x60' }
      - { series: 'umbel_process_open_files{instance="a"}', values: '17000x60' }
      - { series: 'umbel_process_open_files_max{instance="a"}', values: '20000x60' }
      - { series: 'umbel_actors_panics_total{instance="a"}', values: '0x10 1x50' }
      - { series: 'umbel_http_panics_total{instance="a"}', values: '0x60' }
    alert_rule_test:
      - alertname: UmbelGossipForged
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: a receives gossip that is forged, replayed or from another cluster
              action: 'find the sender in the log at level debug; check who may reach the cluster port'
      - alertname: UmbelFilesNearlyOut
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: a uses 85% of its open file limit
              action: 'raise LimitNOFILE or add a node'
      - alertname: UmbelPanics
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: 'a hit a bug in Umbel (a panic): its log shows where'
              action: 'report it with the surrounding log lines'

  - name: expiring device certificates are summed over all nodes
    interval: 1m
    input_series:
      - { series: 'umbel_certificates_expiring{job="umbel", instance="a", within="30d"}', values: '2x40' }
      - { series: 'umbel_certificates_expiring{job="umbel", instance="b", within="30d"}', values: '3x40' }
      - { series: 'umbel_certificates_expiring{job="umbel", instance="a", within="7d"}', values: '0x40' }
      - { series: 'umbel_certificates_expiring{job="umbel", instance="b", within="7d"}', values: '0x40' }
    alert_rule_test:
      - { alertname: UmbelDeviceCertificatesExpire, eval_time: 5m, exp_alerts: [] }
      - alertname: UmbelDeviceCertificatesExpire
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: ticket, within: 30d }
            exp_annotations:
              summary: '5 devices will be locked out within 30d: their certificates expire'
              action: 'list them with `umbel ctl certificate list --status active --ends-within 30d`, find out why they do not renew, and issue new certificates'

  - name: an unreachable sink fires one alert for all nodes, and a paused sink does not lag
    interval: 1m
    input_series:
      - { series: 'umbel_sink_failing{job="umbel", instance="a", sink="lake"}', values: '1x30' }
      - { series: 'umbel_sink_failing{job="umbel", instance="b", sink="lake"}', values: '1x30' }
      - { series: 'umbel_sink_lag_seconds{job="umbel", instance="a", sink="lake"}', values: '0+60x30' }
      - { series: 'umbel_sink_lag_seconds{job="umbel", instance="a", sink="held"}', values: '0+60x30' }
      - { series: 'umbel_sink_paused{job="umbel", instance="a", sink="lake"}', values: '0x30' }
      - { series: 'umbel_sink_paused{job="umbel", instance="a", sink="held"}', values: '1x30' }
      - { series: 'umbel_sink_spool_bytes{job="umbel", instance="a", sink="lake"}', values: '0x10 90x20' }
      - { series: 'umbel_sink_spool_limit_bytes{job="umbel", instance="a", sink="lake"}', values: '100x30' }
      - { series: 'umbel_sink_spool_bytes{job="umbel", instance="a", sink="gone"}', values: '0x30' }
      - { series: 'umbel_sink_spool_limit_bytes{job="umbel", instance="a", sink="gone"}', values: '0x30' }
      - { series: 'umbel_sink_dropped_total{job="umbel", instance="a", sink="lake", reason="spool_full"}', values: '0x20 5x10' }
      - { series: 'umbel_changes_undelivered_total{job="umbel", instance="a"}', values: '0x20 5x10' }
      - { series: 'umbel_sink_dead_letters{job="umbel", instance="a", sink="lake"}', values: '1x30' }
      - { series: 'umbel_sink_dead_letters{job="umbel", instance="b", sink="lake"}', values: '2x30' }
    alert_rule_test:
      - { alertname: UmbelChangesUndelivered, eval_time: 15m, exp_alerts: [] }
      - alertname: UmbelChangesUndelivered
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: 'a sink or a rule fell behind the change log and lost messages'
              action: 'find it with `umbel ctl sink list` or `umbel ctl rule list`, and raise `changes.max_size`'
      - { alertname: UmbelSinkFails, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelSinkFails
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: ticket, sink: lake }
            exp_annotations:
              summary: 'the sink lake cannot reach its server: records wait in its spool'
              action: '`umbel ctl sink list` shows the last error'
      - { alertname: UmbelSinkLags, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelSinkLags
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: ticket, sink: lake }
            exp_annotations:
              summary: 'the sink lake is 25m 0s behind'
              action: '`umbel ctl sink list` shows whether the sink is failing; if not, its destination cannot keep up with the fleet'
      - { alertname: UmbelSinkSpoolNearlyFull, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelSinkSpoolNearlyFull
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: page, sink: lake }
            exp_annotations:
              summary: 'a spool of the sink lake is 90% full'
              action: 'restore its destination, or raise `spool.size`'
      - { alertname: UmbelSinkDrops, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelSinkDrops
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: page, sink: lake, reason: spool_full }
            exp_annotations:
              summary: 'the sink lake loses records: spool_full'
              action: 'see the reasons in docs/sinks.md'
      - { alertname: UmbelSinkHasDeadLetters, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelSinkHasDeadLetters
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: ticket, sink: lake }
            exp_annotations:
              summary: 'the server of the sink lake refused 3 records'
              action: '`umbel ctl sink dead-letters lake` shows the reasons; then run `umbel ctl sink retry` or `purge`'
  - name: a region alert fires above 10% after a minute, and continues down to 8%
    interval: 1m
    input_series:
      - { series: 'umbel_alert_group_devices{instance="a", rule="region-offline", group="north"}', values: '100x12' }
      - { series: 'umbel_alert_group_affected{instance="a", rule="region-offline", group="north"}', values: '10 10 10 11 11 11 9 9 9 8 8 9 9' }
      - { series: 'umbel_alert_group_devices{instance="b", rule="region-offline", group="north"}', values: '0x12' }
      - { series: 'umbel_alert_group_affected{instance="b", rule="region-offline", group="north"}', values: '0x12' }
      - { series: 'umbel_alert_group_devices{instance="a", rule="region-offline", group="small"}', values: '19x12' }
      - { series: 'umbel_alert_group_affected{instance="a", rule="region-offline", group="small"}', values: '19x12' }
    alert_rule_test:
      - { alertname: UmbelRegionOffline, eval_time: 3m45s, exp_alerts: [] }
      - alertname: UmbelRegionOffline
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: page, group: north }
            exp_annotations:
              summary: '9% of the devices in north are offline'
              action: '`umbel ctl alert list` shows whether a gateway or the devices caused it, and lists examples'
      - { alertname: UmbelRegionOffline, eval_time: 10m, exp_alerts: [] }
      - { alertname: UmbelRegionOffline, eval_time: 12m, exp_alerts: [] }

  - name: the alerting pipeline is itself monitored
    interval: 1m
    input_series:
      - { series: 'umbel_alerts_evaluator{instance="a"}', values: '1x3 0x20' }
      - { series: 'umbel_alerts_evaluator{instance="b"}', values: '0x4 1x14 0x4' }
      - { series: 'umbel_channels_failing{instance="b"}', values: '0x4 1x14' }
      - { series: 'umbel_alert_rules_incomplete{instance="b"}', values: '2x20' }
      - { series: 'umbel_alerts{instance="b", state="firing", severity="critical"}', values: '2x20' }
      - { series: 'umbel_alerts{instance="b", state="acknowledged", severity="critical"}', values: '1x20' }
    alert_rule_test:
      - { alertname: UmbelAlertsNotEvaluated, eval_time: 6m, exp_alerts: [] }
      - alertname: UmbelAlertsNotEvaluated
        eval_time: 23m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: 'no node evaluates alert rules, so Umbel sends no notifications'
              action: 'shard 0 needs an owner that can write: see `umbel ctl shard list`'
      - alertname: UmbelChannelFails
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: 'notification delivery fails on 1 channels'
              action: 'see why with `umbel ctl channel deliveries`; a successful `umbel ctl channel test NAME` resolves this alert'
      - alertname: UmbelAlertFiring
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: '2 Umbel alerts are firing and not acknowledged', action: 'see `umbel ctl alert list`' }
      - alertname: UmbelAlertRulesIncomplete
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations: { summary: '2 alert rules have incomplete data', action: '`umbel ctl alert list` shows the rules and the reasons' }

  - name: a certificate fires an alert a month before expiry, and again after expiry
    interval: 1m
    input_series:
      # 30 days and ten minutes after the start, ten minutes after it, and ten years.
      - { series: 'umbel_certificate_expiry_timestamp_seconds{job="umbel", instance="a", certificate="server", subject="one"}', values: '2592600x40' }
      - { series: 'umbel_certificate_expiry_timestamp_seconds{job="umbel", instance="b", certificate="link", subject="two"}', values: '600x40' }
      - { series: 'umbel_certificate_expiry_timestamp_seconds{job="umbel", instance="b", certificate="authority", subject="ours"}', values: '315360000x40' }
    alert_rule_test:
      - alertname: UmbelCertificateEnds
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: ticket, job: umbel, instance: b, certificate: link, subject: two }
            exp_annotations:
              summary: 'b: the link certificate two expires in 1m 0s'
              action: 'one node at a time: `umbel ctl node drain`, `umbel ctl node remove`, then join with an empty data folder, which issues a new certificate'
      - alertname: UmbelCertificateEnds
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: ticket, job: umbel, instance: a, certificate: server, subject: one }
            exp_annotations:
              summary: 'a: the server certificate one expires in 29d 23h 50m 0s'
              action: 'renew it before clients fail to connect: `umbel ca server`, then `systemctl reload umbel`'
      - { alertname: UmbelCertificateEnded, eval_time: 9m, exp_alerts: [] }
      - alertname: UmbelCertificateEnded
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: page, job: umbel, instance: b, certificate: link, subject: two }
            exp_annotations:
              summary: 'b: the link certificate two has expired'
              action: 'the other nodes refuse this one: `umbel ctl node remove --force`, then join with an empty data folder'

  - name: files rejected for lack of space fire an alert
    interval: 1m
    input_series:
      - { series: 'umbel_device_events_total{job="umbel", instance="a", outcome="full"}', values: '0x10' }
      - { series: 'umbel_media_s3_failures_total{job="umbel", instance="a"}', values: '0x10' }
      - { series: 'umbel_media_full_total{job="umbel", instance="a"}', values: '0x5 3x5' }
    alert_rule_test:
      - { alertname: UmbelEventsRefused, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelEventsRefused
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: 'a rejects device events or their attachments'
              action: 'raise the limits of [events] or [media], shorten their `keep`, or check the disk or the S3 store'

  - name: dropped reports fire an alert with the reason
    interval: 1m
    input_series:
      - { series: 'umbel_stream_reports_dropped_total{job="umbel", instance="a", reason="queue_full"}', values: '0x5 40x5' }
    alert_rule_test:
      - { alertname: UmbelReportsDropped, eval_time: 4m, exp_alerts: [] }
      - alertname: UmbelReportsDropped
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, reason: queue_full }
            exp_annotations:
              summary: 'a drops reports of devices: queue_full'
              action: '`umbel ctl stream status` names the stream, a device and the cause'

  - name: a silent site does not also fire the lag alert
    interval: 1m
    input_series:
      - { series: 'umbel_site_silent{job="umbel", instance="a", site="away"}', values: '1x10' }
      - { series: 'umbel_site_silent{job="umbel", instance="a", site="slow"}', values: '0x10' }
      - { series: 'umbel_site_lag_seconds{job="umbel", instance="a", site="away"}', values: '7200x10' }
      - { series: 'umbel_site_lag_seconds{job="umbel", instance="a", site="slow"}', values: '7200x10' }
      - { series: 'umbel_site_interval_seconds{job="umbel", instance="a", site="away"}', values: '300x10' }
      - { series: 'umbel_site_interval_seconds{job="umbel", instance="a", site="slow"}', values: '300x10' }
    alert_rule_test:
      - alertname: UmbelSiteSilent
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: ticket, site: away }
            exp_annotations:
              summary: 'the site away and the cloud have missed three exchanges'
              action: '`umbel ctl site-link list` at the site shows the last error; the site keeps working on its own'
      - alertname: UmbelSiteBehind
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: ticket, site: slow }
            exp_annotations:
              summary: 'changes have waited 2h 0m 0s for the link of the site slow'
              action: '`umbel ctl site-link list` at the site and in the cloud shows the unsent changes and the last error'

  - name: a stale catalog and a quota alert only if they last
    interval: 1m
    input_series:
      - { series: 'umbel_cluster_catalog_stale{job="umbel", instance="a"}', values: '0 1x30' }
      - { series: 'umbel_cluster_catalog_stale{job="umbel", instance="b"}', values: '0 0 1 0x28' }
      - { series: 'umbel_quota_exceeded_total{job="umbel", instance="a", quota="named_shadows_per_device"}', values: '0+1x30' }
      - { series: 'umbel_quota_exceeded_total{job="umbel", instance="a", quota="requests_per_caller"}', values: '0 500x30' }
    alert_rule_test:
      - alertname: UmbelCatalogStale
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, job: umbel, instance: a }
            exp_annotations:
              summary: 'a cannot confirm that its catalog is current, and rejects connects, messages and API tokens'
              action: 'see `umbel ctl node list` on that node: restore its connection to a quorum of the cluster'
      - { alertname: UmbelQuotaExceeded, eval_time: 5m, exp_alerts: [] }
      - alertname: UmbelQuotaExceeded
        eval_time: 17m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, quota: named_shadows_per_device }
            exp_annotations:
              summary: 'a keeps rejecting a device or caller that has reached `quotas.named_shadows_per_device`'
              action: 'fix or revoke the client that gets the errors, or raise the quota'
  - name: lasting overload alerts with its cause, and a burst does not
    interval: 1m
    input_series:
      - { series: 'umbel_overload_active{instance="a", cause="connect_rate"}', values: '0 1 1 1 1 1' }
      - { series: 'umbel_overload_active{instance="b", cause="shadow_rate"}', values: '0 0 0 0 1 1' }
    alert_rule_test:
      - alertname: UmbelTurningClientsAway
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: page, instance: a, cause: connect_rate }
            exp_annotations:
              summary: 'a turns clients away: connect_rate'
              action: '`umbel ctl status` explains the cause and its remedy'

  - name: a missing pod is a node that is down, and the loss of all pods has its own alert
    interval: 1m
    input_series:
      - { series: 'up{job="umbel", instance="a"}', values: '1x10 stale' }
      - { series: 'up{job="umbel", instance="b"}', values: '1x10 stale' }
      - { series: 'umbel_cluster_peers{instance="a", reach="connected"}', values: '1x10 stale' }
      - { series: 'umbel_cluster_peers{instance="a", reach="unreachable"}', values: '1x10 stale' }
    alert_rule_test:
      - { alertname: UmbelNodesSeparated, eval_time: 5m, exp_alerts: [] }
      - { alertname: UmbelAllNodesGone, eval_time: 5m, exp_alerts: [] }
      - alertname: UmbelNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: page }
            exp_annotations:
              summary: 'nodes are missing from the scrape targets: 1'
              action: 'restart it: a standalone node serves no clients while it is down; in a cluster the other nodes take over, but a second failure would stop shards'
      - alertname: UmbelAllNodesGone
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: page, job: umbel }
            exp_annotations:
              summary: 'Prometheus finds no Umbel node'
              action: 'check that the pods exist and are scheduled, and that the scrape job is named `umbel`'

  - name: an old backup and a failing task fire alerts
    interval: 1m
    input_series:
      - { series: 'umbel_backup_last_success_timestamp_seconds{instance="a"}', values: '600x60' }
      - { series: 'umbel_backup_last_success_timestamp_seconds{instance="b"}', values: '0x60' }
      - { series: 'umbel_backup_max_age_seconds{instance="a"}', values: '60x50 0x10' }
      - { series: 'umbel_task_failing{instance="a", task="history_archive"}', values: '1x60' }
    alert_rule_test:
      - { alertname: UmbelBackupOverdue, eval_time: 35m, exp_alerts: [] }
      - alertname: UmbelBackupOverdue
        eval_time: 45m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: 'there is no complete backup within `backup.max_age`'
              action: '`umbel ctl status` shows the last backup and the error'
      - { alertname: UmbelBackupOverdue, eval_time: 55m, exp_alerts: [] }
      - alertname: UmbelTaskFails
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, task: history_archive }
            exp_annotations:
              summary: 'the background task history_archive keeps failing on a'
              action: 'search the log of that node for `background task failed`'

  - name: backups without a passphrase fire an alert
    interval: 1m
    input_series:
      - { series: 'umbel_backup_omits_secrets{instance="a"}', values: '1x40 0x10' }
      - { series: 'umbel_backup_omits_secrets{instance="b"}', values: '0x50' }
    alert_rule_test:
      - alertname: UmbelBackupOmitsSecrets
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: 'scheduled backups cannot restore CA keys and secrets'
              action: 'set `backup.passphrase_file` on all nodes'
      - { alertname: UmbelBackupOmitsSecrets, eval_time: 45m, exp_alerts: [] }

  - name: a cut link and a partitioned node
    interval: 1m
    input_series:
      - { series: 'umbel_cluster_cut_links{instance="a"}', values: '1x5' }
      - { series: 'umbel_cluster_partitioned{instance="a"}', values: '1x5' }
      - { series: 'umbel_cluster_partitioned{instance="b"}', values: '0x5' }
    alert_rule_test:
      - alertname: UmbelLinkCut
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: 'links between running nodes are cut: 1'
              action: '`umbel ctl node list` names the links; check firewalls and routes'
      - alertname: UmbelNodePartitioned
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: 'a is cut off from its cluster, and disconnects its clients'
              action: 'check the network between this node and the others'

  - name: clients reconnect, fail to authenticate and lose messages
    interval: 15s
    input_series:
      - { series: 'umbel_mqtt_opened_total{instance="a"}', values: '0+4500x60' }
      - { series: 'umbel_mqtt_closed_total{instance="a"}', values: '0+4500x60' }
      - { series: 'umbel_mqtt_refused_total{instance="a", cause="credentials"}', values: '0+1500x60' }
      - { series: 'umbel_mqtt_messages_dropped_total{instance="a", reason="queue_full"}', values: '0+30x60' }
    alert_rule_test:
      - alertname: UmbelReconnectStorm
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: '300 connections per second are opened, and many are closed'
              action: 'look for a common cause (`umbel_mqtt_closed_total` by cause); the listeners keep enforcing their limits'
      - alertname: UmbelConnectionsRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: '25% of the connections are refused'
              action: 'see `umbel_mqtt_refused_total` by cause; limits are in `[mqtt]` and `[[listener]]`'
      - alertname: UmbelCredentialsRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: '100 clients per second fail to authenticate'
              action: 'see the log for names and addresses; look for expired certificates and changed passwords'
      - alertname: UmbelMessagesDropped
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: ticket, reason: queue_full }
            exp_annotations:
              summary: '2 messages per second are dropped (queue_full)'
              action: 'find the slow subscriber with `umbel ctl client list`, or raise its queue limit'

  - name: an overloaded node
    interval: 1m
    input_series:
      - { series: 'umbel_link_busy_total{instance="a", service="raft"}', values: '0+120x20' }
      - { series: 'umbel_shard_proposals_total{instance="a", outcome="busy"}', values: '0+60x20' }
      - { series: 'umbel_actors_refused_total{instance="a", reason="overloaded"}', values: '0+60x20' }
      - { series: 'umbel_shard_commit_seconds_bucket{instance="a", le="1"}', values: '0x20' }
      - { series: 'umbel_shard_commit_seconds_bucket{instance="a", le="+Inf"}', values: '0+60x20' }
    alert_rule_test:
      - alertname: UmbelLinkSaturated
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, service: raft }
            exp_annotations:
              summary: 'a cannot send 2 messages per second to other nodes (raft)'
              action: 'check the network between the nodes, and whether one of them is slow'
      - alertname: UmbelBusy
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: 'a refuses 2 commands per second because it is overloaded'
              action: 'find the slow commands in `umbel_actors_command_seconds`, and check whether CPU or disk is at its limit'
      - alertname: UmbelCommitSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: 'the p99 commit latency is 1s'
              action: 'check the flush latency of the nodes and the network between them'

  - name: damaged shards, failing snapshots and a quarantined device
    interval: 1m
    input_series:
      - { series: 'umbel_state_damaged_shards{instance="a"}', values: '2x10' }
      - { series: 'umbel_shard_snapshots_total{instance="a", result="failed"}', values: '0+1x10' }
      - { series: 'umbel_actors_quarantined{instance="a"}', values: '3x10' }
    alert_rule_test:
      - alertname: UmbelStateDamaged
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: '2 shards on a were found damaged; they are rebuilt'
              action: 'check the disk (SMART, kernel log): it returned corrupt data'
      - alertname: UmbelSnapshotsFail
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: 'a cannot take snapshots: its log grows'
              action: 'read the log for the reason; the usual cause is a lack of disk space'
      - alertname: UmbelDevicesQuarantined
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: '3 devices are in quarantine: `GET /api/v1/quarantine` lists them with the reason'
              action: 'read the reason, report it, then release them with `DELETE /api/v1/quarantine/{id}`'

  - name: refused joins and shards that keep moving
    interval: 1m
    input_series:
      - { series: 'umbel_cluster_joins_total{instance="a", outcome="refused"}', values: '0+1x40' }
      - { series: 'umbel_cluster_moving_shards{instance="a"}', values: '4x40' }
    alert_rule_test:
      - alertname: UmbelJoinsRefused
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, outcome: refused }
            exp_annotations:
              summary: 'join attempts with invalid tokens are being refused'
              action: 'see the log for the address; create join tokens only for your own nodes'
      - alertname: UmbelShardsMoving
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: '4 shards have not finished moving'
              action: 'see `umbel ctl shard list --trouble`; check for a node with a full or slow disk, or an unfinished removal'

  - name: a Prometheus that has never found a node fires an alert
    interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: UmbelAllNodesGone
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: page, job: umbel }
            exp_annotations:
              summary: 'Prometheus finds no Umbel node'
              action: 'check that the pods exist and are scheduled, and that the scrape job is named `umbel`'
