# Alert rules for Umbel. `severity: page` needs action immediately, and `ticket` within the day.
# `promtool test rules *_test.yml` runs the tests beside this file.
# The target labels `cluster`, `namespace` and `service` identify a cluster, so every aggregation and match keeps them.
# Each is optional. The chart's ServiceMonitor sets the last two.
groups:
  - name: umbel-fleet
    rules:
      # Each node counts the devices of the shards that it owns, so the sum covers the fleet.
      - record: umbel:fleet_devices:sum
        expr: sum by (cluster, namespace, service, presence) (umbel_fleet_clients{kind="device"})
      - record: umbel:fleet_offline:ratio
        expr: >-
          sum by (cluster, namespace, service) (umbel_fleet_clients{kind="device", presence=~"offline|stale"})
          / (sum by (cluster, namespace, service) (umbel_fleet_clients{kind="device", presence!="never"}) > 0)
      - alert: UmbelFleetOffline
        # Detects problems on the device side. A failed node also drops connections, but it has its own alert.
        expr: >-
          umbel:fleet_offline:ratio > 0.10
          and sum by (cluster, namespace, service) (umbel_fleet_clients{kind="device", presence!="never"}) >= 20
          unless on (cluster, namespace, service)
          (sum by (cluster, namespace, service) (up{job="umbel"}) < count by (cluster, namespace, service) (up{job="umbel"}))
          unless on (cluster, namespace, service) umbel:nodes_without_target:count > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the devices are offline'
          action: 'look for a common site, region or network with `umbel ctl device list --state offline`'
      - alert: UmbelReconnectStorm
        expr: >-
          sum by (cluster, namespace, service) (rate(umbel_mqtt_opened_total[1m])) > 200
          and sum by (cluster, namespace, service) (rate(umbel_mqtt_closed_total[1m])) > 100
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanize }} connections per second are opened, and many are closed'
          action: 'look for a common cause (`umbel_mqtt_closed_total` by cause); the listeners keep enforcing their limits'
      - alert: UmbelConnectionsRefused
        expr: >-
          sum by (cluster, namespace, service) (rate(umbel_mqtt_refused_total{cause!~"abandoned|half_open_evicted"}[5m]))
          / (sum by (cluster, namespace, service) (rate(umbel_mqtt_refused_total[5m]))
          + sum by (cluster, namespace, service) (rate(umbel_mqtt_opened_total[5m]))) > 0.10
          and sum by (cluster, namespace, service) (increase(umbel_mqtt_refused_total[5m])) > 50
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the connections are refused'
          action: 'see `umbel_mqtt_refused_total` by cause; limits are in `[mqtt]` and `[[listener]]`'
      - alert: UmbelCredentialsRefused
        expr: sum by (cluster, namespace, service) (rate(umbel_mqtt_refused_total{cause=~"credentials|not_authorized|tls_handshake"}[5m])) > 5
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanize }} clients per second fail to authenticate'
          action: 'see the log for names and addresses; look for expired certificates and changed passwords'
      - alert: UmbelCertificateEnds
        # Same period as a node's start-up warnings. Device certificates have their own alert.
        expr: 0 < umbel_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }}: the {{ $labels.certificate }} certificate {{ $labels.subject }} expires in {{ $value | humanizeDuration }}'
          action: >-
            {{ if eq $labels.certificate "server" }}renew it before clients fail to connect: `umbel ca server`, then `systemctl reload umbel`
            {{- else if eq $labels.certificate "authority" }}add a new CA to `tls.ca`, `systemctl reload umbel`, and reissue the device certificates before the old CA expires
            {{- else if eq $labels.certificate "link" }}one node at a time: `umbel ctl node drain`, `umbel ctl node remove`, then join with an empty data folder, which issues a new certificate
            {{- else }}create a new cluster from a backup before it expires: `umbel backup`, `umbel restore`{{ end }}
      - alert: UmbelCertificateEnded
        expr: umbel_certificate_expiry_timestamp_seconds - time() < 0
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.instance }}: the {{ $labels.certificate }} certificate {{ $labels.subject }} has expired'
          action: >-
            {{ if eq $labels.certificate "server" }}clients are refused: `umbel ca server`, then `systemctl reload umbel`
            {{- else if eq $labels.certificate "authority" }}the clients that it signed are refused: add a new CA to `tls.ca`, `systemctl reload umbel`, and reissue their certificates
            {{- else if eq $labels.certificate "link" }}the other nodes refuse this one: `umbel ctl node remove --force`, then join with an empty data folder
            {{- else }}the nodes refuse each other: restore the newest backup into a new cluster{{ end }}
      - alert: UmbelDeviceCertificatesExpire
        # Each node counts the certificates registered in its shards, so the sum covers the fleet. Devices that renew
        # automatically do so much earlier.
        expr: sum by (cluster, namespace, service, within) (umbel_certificates_expiring) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} devices will be locked out within {{ $labels.within }}: their certificates expire'
          action: 'list them with `umbel ctl certificate list --status active --ends-within {{ $labels.within }}`, find out why they do not renew, and issue new certificates'
      - alert: UmbelMessagesDropped
        expr: sum by (cluster, namespace, service, reason) (rate(umbel_mqtt_messages_dropped_total{reason!="withdrawn"}[5m])) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanize }} messages per second are dropped ({{ $labels.reason }})'
          action: 'find the slow subscriber with `umbel ctl client list`, or raise its queue limit'
      - alert: UmbelDevicesQuarantined
        expr: sum by (cluster, namespace, service) (umbel_actors_quarantined) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} devices are in quarantine: `GET /api/v1/quarantine` lists them with the reason'
          action: 'read the reason, report it, then release them with `DELETE /api/v1/quarantine/{id}`'

  - name: umbel-alerts
    rules:
      # One node evaluates Umbel's own alert rules. The other nodes report zero.
      - record: umbel:region_devices:max
        expr: max by (cluster, namespace, service, group) (umbel_alert_group_devices{rule="region-offline"})
      - record: umbel:region_offline:ratio
        expr: max by (cluster, namespace, service, group) (umbel_alert_group_affected{rule="region-offline"}) / (umbel:region_devices:max >= 20)
      - alert: UmbelRegionOffline
        # Mirrors the built-in rule and uses its counts. Once firing, the alert continues down to 8%.
        expr: >-
          umbel:region_offline:ratio > 0.10
          or (umbel:region_offline:ratio > 0.08 and on (cluster, namespace, service, group) ALERTS{alertname="UmbelRegionOffline", alertstate="firing"})
        for: 1m
        # Long enough to cover a failover to another node.
        keep_firing_for: 30s
        labels: { severity: page }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the devices in {{ $labels.group }} are offline'
          action: '`umbel ctl alert list` shows whether a gateway or the devices caused it, and lists examples'
      - alert: UmbelAlertFiring
        expr: sum by (cluster, namespace, service) (umbel_alerts{state="firing", severity!="info"}) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} Umbel alerts are firing and not acknowledged'
          action: 'see `umbel ctl alert list`'
      - alert: UmbelAlertsNotEvaluated
        expr: sum by (cluster, namespace, service) (umbel_alerts_evaluator) == 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: 'no node evaluates alert rules, so Umbel sends no notifications'
          action: 'shard 0 needs an owner that can write: see `umbel ctl shard list`'
      - alert: UmbelAlertRulesIncomplete
        expr: sum by (cluster, namespace, service) (umbel_alert_rules_incomplete) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} alert rules have incomplete data'
          action: '`umbel ctl alert list` shows the rules and the reasons'
      - alert: UmbelChannelFails
        expr: sum by (cluster, namespace, service) (umbel_channels_failing) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: 'notification delivery fails on {{ $value }} channels'
          action: 'see why with `umbel ctl channel deliveries`; a successful `umbel ctl channel test NAME` resolves this alert'

  - name: umbel-cluster
    rules:
      # Kubernetes removes the target of a pod that is gone, so `up` does not become 0.
      - record: umbel:nodes_without_target:count
        expr: >-
          (max by (cluster, namespace, service) (sum by (cluster, namespace, service, instance) (umbel_cluster_peers)) + 1
          - count by (cluster, namespace, service) (up{job="umbel"}))
          and on (cluster, namespace, service) sum by (cluster, namespace, service) (umbel_cluster_peers{reach!="connected"}) > 0
      - alert: UmbelAllNodesGone
        # A cluster counts as lost for a day after its last target. `absent` covers a Prometheus without that history.
        expr: >-
          group by (cluster, namespace, service, job) (last_over_time(up{job="umbel"}[1d]))
          unless on (cluster, namespace, service) up{job="umbel"}
          or on () absent(up{job="umbel"})
        for: 2m
        labels: { severity: page }
        annotations:
          summary: 'Prometheus finds no Umbel node'
          action: 'check that the pods exist and are scheduled, and that the scrape job is named `umbel`'
      - alert: UmbelNodeDown
        expr: up{job="umbel"} == 0 or umbel:nodes_without_target:count > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: '{{ if $labels.instance }}node {{ $labels.instance }} does not answer{{ else }}nodes are missing from the scrape targets: {{ $value }}{{ end }}'
          action: 'restart it: a standalone node serves no clients while it is down; in a cluster the other nodes take over, but a second failure would stop shards'
      - alert: UmbelNodesSeparated
        # The nodes are up but cannot reach each other, which indicates a network problem.
        expr: >-
          sum by (cluster, namespace, service, instance) (umbel_cluster_peers{reach!="connected"}) > 0
          and on (cluster, namespace, service)
          (sum by (cluster, namespace, service) (up{job="umbel"}) == count by (cluster, namespace, service) (up{job="umbel"}))
          unless on (cluster, namespace, service) umbel:nodes_without_target:count > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: 'node {{ $labels.instance }} cannot reach {{ $value }} other nodes, although all nodes are up'
          action: 'check TCP and UDP on the cluster port between the nodes, in both directions'
      - alert: UmbelLinkCut
        expr: max by (cluster, namespace, service) (umbel_cluster_cut_links) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: 'links between running nodes are cut: {{ $value }}'
          action: '`umbel ctl node list` names the links; check firewalls and routes'
      - alert: UmbelNodePartitioned
        expr: umbel_cluster_partitioned == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.instance }} is cut off from its cluster, and disconnects its clients'
          action: 'check the network between this node and the others'
      - alert: UmbelShardsWithoutOwner
        # Too few replicas are available, or the network is partitioned. Clients get HTTP 503 and MQTT 0x88.
        expr: max by (cluster, namespace, service) (umbel_cluster_shards_without_owner) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: '{{ $value }} shards have no owner'
          action: 'see `umbel ctl shard list --trouble`: bring back the nodes that hold their replicas'
      - alert: UmbelCatalogStale
        expr: umbel_cluster_catalog_stale > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.instance }} cannot confirm that its catalog is current, and rejects connects, messages and API tokens'
          action: 'see `umbel ctl node list` on that node: restore its connection to a quorum of the cluster'
      - alert: UmbelLinkSaturated
        # Prometheus renames the metric's own `service` label to `exported_service` if the target has one too.
        expr: sum by (cluster, namespace, service, instance, exported_service) (rate(umbel_link_busy_total[5m])) > 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} cannot send {{ $value | humanize }} messages per second to other nodes ({{ or $labels.exported_service $labels.service }})'
          action: 'check the network between the nodes, and whether one of them is slow'
      - alert: UmbelShardQuarantined
        expr: umbel_shard_groups{state="quarantined"} > 0
        labels: { severity: page }
        annotations:
          summary: '{{ $value }} shards of {{ $labels.instance }} are quarantined: their storage may be damaged'
          action: 'see the log for the file and the reason; a shard with other replicas is rebuilt, otherwise restore a backup'
      - alert: UmbelShardsMoving
        expr: max by (cluster, namespace, service) (umbel_cluster_moving_shards) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} shards have not finished moving'
          action: 'see `umbel ctl shard list --trouble`; check for a node with a full or slow disk, or an unfinished removal'
      - alert: UmbelClocksDiffer
        expr: max by (cluster, namespace, service) (abs(umbel_cluster_clock_offset_seconds)) > 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: 'the clocks of two nodes are {{ $value | humanizeDuration }} apart: times in shadows and logs are wrong, and certificates and logins are accepted too early or too long'
          action: 'see `umbel ctl node list` for the node with the wrong clock, and set the clock with chrony or NTP'
      - alert: UmbelGossipForged
        expr: sum by (cluster, namespace, service, instance) (increase(umbel_gossip_refused_total{reason=~"forged|replayed|key|cluster"}[10m])) > 100
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} receives gossip that is forged, replayed or from another cluster'
          action: 'find the sender in the log at level debug; check who may reach the cluster port'
      - alert: UmbelJoinsRefused
        expr: increase(umbel_cluster_joins_total{outcome="refused"}[10m]) > 3
        labels: { severity: ticket }
        annotations:
          summary: 'join attempts with invalid tokens are being refused'
          action: 'see the log for the address; create join tokens only for your own nodes'
      - alert: UmbelVersionsMixed
        expr: count by (cluster, namespace, service) (count by (cluster, namespace, service, version) (umbel_build_info)) > 1
        for: 1d
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} releases have run side by side for a day: an upgrade may be unfinished'
          action: 'finish the upgrade: `umbel ctl node list` shows the release of each node'

  - name: umbel-storage
    rules:
      - alert: UmbelBackupOverdue
        # The time is 0 before the first backup. `for` allows for that backup, and for restarts.
        expr: >-
          time() - max by (cluster, namespace, service) (umbel_backup_last_success_timestamp_seconds)
          > max by (cluster, namespace, service) (umbel_backup_max_age_seconds > 0)
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: 'there is no complete backup within `backup.max_age`'
          action: '`umbel ctl status` shows the last backup and the error'
      - alert: UmbelBackupOmitsSecrets
        expr: max by (cluster, namespace, service) (umbel_backup_omits_secrets) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: 'scheduled backups cannot restore CA keys and secrets'
          action: 'set `backup.passphrase_file` on all nodes'
      - alert: UmbelDiskFull
        expr: max by (cluster, namespace, service, instance) (umbel_disk_full) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: 'the disk of {{ $labels.instance }} is full: the node rejects writes'
          action: 'free disk space: the node resumes without a restart'
      - alert: UmbelDiskFillsUp
        expr: umbel_disk_free_bytes < umbel_disk_warning_bytes
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanize1024 }}B are free on the disk of {{ $labels.instance }}: the node will soon reject writes'
          action: 'free disk space; the node rejects writes when only `storage.reserve` is left'
      - alert: UmbelStateDamaged
        expr: umbel_state_damaged_shards > 0
        labels: { severity: page }
        annotations:
          summary: '{{ $value }} shards on {{ $labels.instance }} were found damaged; they are rebuilt'
          action: 'check the disk (SMART, kernel log): it returned corrupt data'
      - alert: UmbelFlushSlow
        expr: histogram_quantile(0.99, sum by (cluster, namespace, service, instance, le) (rate(umbel_log_flush_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'the p99 flush latency is {{ $value | humanizeDuration }} on {{ $labels.instance }}'
          action: 'look for other load on this disk; every acknowledgement waits for it'
      - alert: UmbelDiskSlow
        expr: umbel_log_disk_slow > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: 'the disk of {{ $labels.instance }} is slow: other nodes own its shards'
          action: 'look for other load on this disk, or replace it: shards come back after the disk has been healthy for a while'
      - alert: UmbelSheddingLoad
        expr: max_over_time(umbel_memory_shedding_stage[1m]) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.instance }} is near its memory limit and sheds load'
          action: 'add memory or nodes; the node''s log says which load it rejects'
      - alert: UmbelTurningClientsAway
        # The gauge stays set for a minute after a rejection. Memory has its own alert.
        expr: umbel_overload_active{cause!="memory"} > 0
        for: 3m
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.instance }} turns clients away: {{ $labels.cause }}'
          action: '`umbel ctl status` explains the cause and its remedy'
      - alert: UmbelCertificatesNotReloaded
        expr: umbel_tls_reload_failed > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} still uses its previous certificates: the certificate files cannot be loaded'
          action: 'its log names the file and the reason; fix the file, or send SIGHUP to retry'
      - alert: UmbelCommitSlow
        expr: histogram_quantile(0.99, sum by (cluster, namespace, service, le) (rate(umbel_shard_commit_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'the p99 commit latency is {{ $value | humanizeDuration }}'
          action: 'check the flush latency of the nodes and the network between them'
      - alert: UmbelSnapshotsFail
        expr: sum by (cluster, namespace, service, instance) (increase(umbel_shard_snapshots_total{result="failed"}[30m])) > 2
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} cannot take snapshots: its log grows'
          action: 'read the log for the reason; the usual cause is a lack of disk space'

  - name: umbel-sinks
    rules:
      - alert: UmbelSinkFails
        expr: max by (cluster, namespace, service, sink) (umbel_sink_failing) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'the sink {{ $labels.sink }} cannot reach its server: records wait in its spool'
          action: '`umbel ctl sink list` shows the last error'
      - alert: UmbelSinkLags
        expr: >-
          max by (cluster, namespace, service, sink) (umbel_sink_lag_seconds) > 900
          unless max by (cluster, namespace, service, sink) (umbel_sink_paused) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'the sink {{ $labels.sink }} is {{ $value | humanizeDuration }} behind'
          action: '`umbel ctl sink list` shows whether the sink is failing; if not, its destination cannot keep up with the fleet'
      - alert: UmbelSinkSpoolNearlyFull
        expr: max by (cluster, namespace, service, sink) (umbel_sink_spool_bytes / (umbel_sink_spool_limit_bytes > 0)) > 0.8
        for: 1m
        labels: { severity: page }
        annotations:
          summary: 'a spool of the sink {{ $labels.sink }} is {{ $value | humanizePercentage }} full'
          action: 'restore its destination, or raise `spool.size`'
      - alert: UmbelSinkDrops
        expr: sum by (cluster, namespace, service, sink, reason) (increase(umbel_sink_dropped_total[10m])) > 0
        labels: { severity: page }
        annotations:
          summary: 'the sink {{ $labels.sink }} loses records: {{ $labels.reason }}'
          action: 'see the reasons in docs/sinks.md'
      - alert: UmbelChangesUndelivered
        expr: sum by (cluster, namespace, service) (increase(umbel_changes_undelivered_total[10m])) > 0
        labels: { severity: page }
        annotations:
          summary: 'a sink or a rule fell behind the change log and lost messages'
          action: 'find it with `umbel ctl sink list` or `umbel ctl rule list`, and raise `changes.max_size`'
      - alert: UmbelSinkHasDeadLetters
        expr: sum by (cluster, namespace, service, sink) (umbel_sink_dead_letters) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'the server of the sink {{ $labels.sink }} refused {{ $value }} records'
          action: '`umbel ctl sink dead-letters {{ $labels.sink }}` shows the reasons; then run `umbel ctl sink retry` or `purge`'

  - name: umbel-sites
    rules:
      - alert: UmbelSiteSilent
        expr: max by (cluster, namespace, service, site) (umbel_site_silent) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: 'the site {{ $labels.site }} and the cloud have missed three exchanges'
          action: '`umbel ctl site-link list` at the site shows the last error; the site keeps working on its own'
      - alert: UmbelSiteBehind
        expr: >-
          max by (cluster, namespace, service, site) (umbel_site_lag_seconds) > 3600
          + max by (cluster, namespace, service, site) (umbel_site_interval_seconds)
          unless max by (cluster, namespace, service, site) (umbel_site_silent) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'changes have waited {{ $value | humanizeDuration }} for the link of the site {{ $labels.site }}'
          action: '`umbel ctl site-link list` at the site and in the cloud shows the unsent changes and the last error'

  - name: umbel-history
    rules:
      - alert: UmbelHistoryDrops
        expr: sum by (cluster, namespace, service, instance, reason) (increase(umbel_history_dropped_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} drops history: {{ $labels.reason }}'
          action: 'check its log, its free disk space, and `history.max_size`'
      - alert: UmbelClickHouseFails
        expr: umbel_history_clickhouse_failing > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} cannot use a ClickHouse server'
          action: '`umbel ctl node list` shows the cause; fix it before the history spool is full'
      - alert: UmbelHistoryLosesFiles
        expr: >-
          sum by (cluster, namespace, service, instance) (increase(umbel_history_evicted_files_total[1h])
          + increase(umbel_history_damaged_files_total[1h])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} deleted history before the end of its retention period, or found it damaged'
          action: 'its log names the files and the reason'

  - name: umbel-process
    rules:
      - alert: UmbelFilesNearlyOut
        expr: umbel_process_open_files / umbel_process_open_files_max > 0.80
        for: 5m
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open file limit'
          action: 'raise LimitNOFILE or add a node'
      - alert: UmbelTaskFails
        expr: umbel_task_failing > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: 'the background task {{ $labels.task }} keeps failing on {{ $labels.instance }}'
          action: 'search the log of that node for `background task failed`'
      - alert: UmbelNodeStalls
        expr: umbel_cluster_local_health_multiplier >= 3
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} runs its timers late, and waits {{ $value }} times as long for silent nodes'
          action: 'check what uses its CPU, whether its container is throttled, and whether it swaps'
      - alert: UmbelBusy
        expr: >-
          sum by (cluster, namespace, service, instance) (rate(umbel_shard_proposals_total{outcome="busy"}[5m]))
          + sum by (cluster, namespace, service, instance) (rate(umbel_actors_refused_total{reason="overloaded"}[5m])) > 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} refuses {{ $value | humanize }} commands per second because it is overloaded'
          action: 'find the slow commands in `umbel_actors_command_seconds`, and check whether CPU or disk is at its limit'
      - alert: UmbelReportsDropped
        expr: sum by (cluster, namespace, service, instance, reason) (increase(umbel_stream_reports_dropped_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} drops reports of devices: {{ $labels.reason }}'
          action: '`umbel ctl stream status` names the stream, a device and the cause'
      - alert: UmbelEventsRefused
        expr: >-
          sum by (cluster, namespace, service, instance) (increase(umbel_device_events_total{outcome="full"}[15m]))
          + sum by (cluster, namespace, service, instance) (increase(umbel_media_full_total[15m]) + increase(umbel_media_s3_failures_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} rejects device events or their attachments'
          action: 'raise the limits of [events] or [media], shorten their `keep`, or check the disk or the S3 store'
      - alert: UmbelQuotaExceeded
        # `for` is longer than the range, so that one burst does not fire the alert.
        expr: sum by (cluster, namespace, service, instance, quota) (increase(umbel_quota_exceeded_total[10m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} keeps rejecting a device or caller that has reached `quotas.{{ $labels.quota }}`'
          action: 'fix or revoke the client that gets the errors, or raise the quota'
      - alert: UmbelPanics
        expr: sum by (cluster, namespace, service, instance) (increase(umbel_actors_panics_total[15m]) + increase(umbel_http_panics_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} hit a bug in Umbel (a panic): its log shows where'
          action: 'report it with the surrounding log lines'
