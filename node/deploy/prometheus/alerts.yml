# Alert rules for Umbel. `severity: page` needs action immediately, and `ticket` within the day.
# `promtool test rules alerts_test.yml` runs the tests beside this file.
groups:
  - name: umbel-fleet
    rules:
      # Each node counts the devices of the shards that it owns, so the sum covers the fleet.
      - record: umbel:fleet_devices:sum
        expr: sum by (presence) (umbel_fleet_clients{kind="device"})
      - record: umbel:fleet_offline:ratio
        expr: >-
          sum(umbel_fleet_clients{kind="device", presence=~"offline|stale"})
          / (sum(umbel_fleet_clients{kind="device", presence!="never"}) > 0)
      - alert: UmbelFleetOffline
        # Detects problems on the device side. A failed node also drops connections, but it has its own alert.
        expr: >-
          umbel:fleet_offline:ratio > 0.10
          and sum(umbel_fleet_clients{kind="device", presence!="never"}) >= 20
          unless on () (sum(up{job="umbel"}) < count(up{job="umbel"}))
        for: 2m
        labels: { severity: page }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the devices are offline'
          action: 'see where they are (site, region, network) with `umbel ctl devices --state offline`'
      - alert: UmbelReconnectStorm
        expr: sum(rate(umbel_mqtt_opened_total[1m])) > 200 and sum(rate(umbel_mqtt_closed_total[1m])) > 100
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanize }} connections a second are opened, and as many end'
          action: 'look for one cause (`umbel_mqtt_closed_total` by cause); the limits of the listeners hold meanwhile'
      - alert: UmbelConnectionsRefused
        expr: >-
          sum(rate(umbel_mqtt_refused_total{cause!~"abandoned|half_open_evicted"}[5m]))
          / (sum(rate(umbel_mqtt_refused_total[5m])) + sum(rate(umbel_mqtt_opened_total[5m]))) > 0.10
          and sum(increase(umbel_mqtt_refused_total[5m])) > 50
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the connections are refused'
          action: 'see `umbel_mqtt_refused_total` by cause; limits are in `[mqtt]` and `[[listener]]`'
      - alert: UmbelCredentialsRefused
        expr: sum(rate(umbel_mqtt_refused_total{cause=~"credentials|not_authorized|tls_handshake"}[5m])) > 5
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanize }} clients a second cannot prove who they are'
          action: 'see the log for names and addresses; look for expired certificates and changed passwords'
      - alert: UmbelCertificateEnds
        # Same period as a node's start-up warnings. Device certificates have their own alert.
        expr: 0 < umbel_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }}: the {{ $labels.certificate }} certificate {{ $labels.subject }} ends in {{ $value | humanizeDuration }}'
          action: >-
            {{ if eq $labels.certificate "server" }}renew it before everybody is refused: `umbel ca server`, then `systemctl reload umbel`
            {{- else if eq $labels.certificate "authority" }}add a new one to `tls.ca`, `systemctl reload umbel`, and issue the certificates of the devices anew before the old one ends
            {{- else if eq $labels.certificate "link" }}one node after the other: `umbel ctl drain`, `umbel ctl remove`, then join with an empty data folder, which brings a new one
            {{- else }}make a new cluster from a backup before it ends: `umbel backup`, `umbel restore`{{ end }}
      - alert: UmbelCertificateEnded
        expr: umbel_certificate_expiry_timestamp_seconds - time() < 0
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.instance }}: the {{ $labels.certificate }} certificate {{ $labels.subject }} has ended'
          action: >-
            {{ if eq $labels.certificate "server" }}clients are refused: `umbel ca server`, then `systemctl reload umbel`
            {{- else if eq $labels.certificate "authority" }}the clients that it signed are refused: add a new one to `tls.ca`, `systemctl reload umbel`, and issue their certificates anew
            {{- else if eq $labels.certificate "link" }}the other nodes refuse this one: `umbel ctl remove --force`, then join with an empty data folder
            {{- else }}the nodes refuse each other: restore the newest backup into a new cluster{{ end }}
      - alert: UmbelDeviceCertificatesExpire
        # Each node counts the certificates registered in its shards, so the sum covers the fleet. Devices that renew
        # automatically do so much earlier.
        expr: sum by (within) (umbel_certificates_expiring) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} devices are locked out within {{ $labels.within }}: their certificates end'
          action: 'see which with `umbel ctl certificates --status active --ends-within {{ $labels.within }}`, and why they do not renew; give them new ones'
      - alert: UmbelMessagesDropped
        expr: sum by (reason) (rate(umbel_mqtt_messages_dropped_total[5m])) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanize }} messages a second are dropped ({{ $labels.reason }})'
          action: 'find the reader that is too slow with `umbel ctl clients`, or raise its queue'
      - alert: UmbelDevicesQuarantined
        expr: sum(umbel_actors_quarantined) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} devices are in quarantine: `GET /api/v1/quarantine` names them and why'
          action: 'read the reason, report it, then release them with `DELETE /api/v1/quarantine/{id}`'

  - name: umbel-alerts
    rules:
      # One node evaluates Umbel's own alert rules. The other nodes report zero.
      - record: umbel:region_devices:max
        expr: max by (group) (umbel_alert_group_devices{rule="region-offline"})
      - record: umbel:region_offline:ratio
        expr: max by (group) (umbel_alert_group_affected{rule="region-offline"}) / (umbel:region_devices:max >= 20)
      - alert: UmbelRegionOffline
        # Mirrors the built-in rule and uses its counts. Once firing, the alert continues down to 8%.
        expr: >-
          umbel:region_offline:ratio > 0.10
          or (umbel:region_offline:ratio > 0.08 and on (group) ALERTS{alertname="UmbelRegionOffline", alertstate="firing"})
        for: 1m
        # Long enough to cover a failover to another node.
        keep_firing_for: 30s
        labels: { severity: page }
        annotations:
          summary: '{{ $value | humanizePercentage }} of the devices in {{ $labels.group }} are offline'
          action: '`umbel ctl alerts` says whether gateways or the devices are at fault, and which'
      - alert: UmbelAlertFiring
        expr: sum(umbel_alerts{state="firing", severity!="info"}) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} alerts of Umbel fire, and nobody has acknowledged them'
          action: 'see `umbel ctl alerts`'
      - alert: UmbelAlertsNotEvaluated
        expr: sum(umbel_alerts_evaluator) == 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: 'no node evaluates alert rules, so Umbel notifies nobody'
          action: 'shard 0 needs an owner that can write: see `umbel ctl shards`'
      - alert: UmbelAlertRulesIncomplete
        expr: sum(umbel_alert_rules_incomplete) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} alert rules cannot see everything'
          action: '`umbel ctl alerts` says which, and why'
      - alert: UmbelChannelFails
        expr: sum(umbel_channels_failing) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: 'notifications do not arrive through {{ $value }} channels'
          action: 'see why with `umbel ctl channel deliveries`; a `umbel ctl channel test NAME` that arrives ends this'

  - name: umbel-cluster
    rules:
      - alert: UmbelNodeDown
        expr: up{job="umbel"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: 'node {{ $labels.instance }} does not answer'
          action: 'start it again: nobody is served if it is alone; in a cluster the others serve meanwhile, and a second loss would stop shards'
      - alert: UmbelNodesSeparated
        # The nodes are up but cannot reach each other, which indicates a network problem.
        expr: >-
          sum by (instance) (umbel_cluster_peers{reach!="connected"}) > 0
          and on () (sum(up{job="umbel"}) == count(up{job="umbel"}))
        for: 2m
        labels: { severity: page }
        annotations:
          summary: 'node {{ $labels.instance }} cannot speak to {{ $value }} others, though all are there'
          action: 'check TCP and UDP of the cluster port between them, each way'
      - alert: UmbelShardsWithoutOwner
        # Too few replicas are available, or the network is partitioned. Clients get HTTP 503 and MQTT 0x88.
        expr: max(umbel_cluster_shards_without_owner) > 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: '{{ $value }} shards have no owner'
          action: 'see `umbel ctl shards --trouble`: bring back the nodes that keep their copies'
      - alert: UmbelLinkSaturated
        expr: sum by (instance, service) (rate(umbel_link_busy_total[5m])) > 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} cannot send {{ $value | humanize }} messages a second to other nodes ({{ $labels.service }})'
          action: 'see the network between the nodes, and whether one of them is slow'
      - alert: UmbelShardQuarantined
        expr: umbel_shard_groups{state="quarantined"} > 0
        labels: { severity: page }
        annotations:
          summary: '{{ $value }} shards of {{ $labels.instance }} serve nothing: their storage is in doubt'
          action: 'read the log for file and reason; with other copies it is rebuilt, alone it needs a restore'
      - alert: UmbelShardsMoving
        expr: max(umbel_cluster_moving_shards) > 0
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} shards do not get to where they are to be'
          action: 'see `umbel ctl shards --trouble`; is a node full, slow, or half removed?'
      - alert: UmbelClocksDiffer
        expr: max(abs(umbel_cluster_clock_offset_seconds)) > 1
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: 'the clocks of two nodes are {{ $value | humanizeDuration }} apart: times in shadows and logs are wrong, and certificates and logins are taken too early or too long'
          action: 'see `umbel ctl nodes` for the one that is wrong, and set it with chrony or NTP'
      - alert: UmbelGossipForged
        expr: sum by (instance) (increase(umbel_gossip_refused_total{reason=~"forged|replayed|key|cluster"}[10m])) > 100
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} gets gossip that is forged, replayed or of another cluster'
          action: 'find the sender in the log at level debug; check who may reach the cluster port'
      - alert: UmbelJoinsRefused
        expr: increase(umbel_cluster_joins_total{outcome="refused"}[10m]) > 3
        labels: { severity: ticket }
        annotations:
          summary: 'somebody tries to join with tokens that are not good'
          action: 'see the log for the address; make tokens only for nodes of yours'
      - alert: UmbelVersionsMixed
        expr: count(count by (version) (umbel_build_info)) > 1
        for: 1d
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value }} releases run side by side for a day: was an upgrade left half done?'
          action: 'finish the upgrade: `umbel ctl nodes` shows who runs what'

  - name: umbel-storage
    rules:
      - alert: UmbelDiskFull
        expr: max by (instance) (umbel_disk_full) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: 'the disk of {{ $labels.instance }} is full: it refuses to write'
          action: 'make room: it goes on by itself, without a restart'
      - alert: UmbelDiskFillsUp
        expr: umbel_disk_free_bytes < 2 * umbel_disk_reserve_bytes
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $value | humanize1024 }}B are free on the disk of {{ $labels.instance }}: soon it refuses to write'
          action: 'make room; `storage.reserve` says where it stops'
      - alert: UmbelStateDamaged
        expr: umbel_state_damaged_shards > 0
        labels: { severity: page }
        annotations:
          summary: '{{ $value }} shards on {{ $labels.instance }} were found damaged; they are rebuilt'
          action: 'look at the disk (SMART, kernel log): it returned what was not written'
      - alert: UmbelFlushSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(umbel_log_flush_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'one flush in a hundred takes more than {{ $value | humanizeDuration }} on {{ $labels.instance }}'
          action: 'look for other work on this disk; every acknowledgement waits for it'
      - alert: UmbelDiskSlow
        expr: umbel_log_disk_slow > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: 'the disk of {{ $labels.instance }} is slow: others own its shards'
          action: 'look for other work on this disk, or replace it: shards come back when it has been well for a while'
      - alert: UmbelCertificatesNotReloaded
        expr: umbel_tls_reload_failed > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} offers older certificates: those in its files cannot be used'
          action: 'its log says which file and why; mend it and send SIGHUP again'
      - alert: UmbelCommitSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(umbel_shard_commit_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'one commit in a hundred takes {{ $value | humanizeDuration }}'
          action: 'compare the flushes of the nodes and the network between them'
      - alert: UmbelSnapshotsFail
        expr: sum by (instance) (increase(umbel_shard_snapshots_total{result="failed"}[30m])) > 2
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} cannot take snapshots: its log grows'
          action: 'read the log for the reason; it is mostly room on the disk'

  - name: umbel-sinks
    rules:
      - alert: UmbelSinkFails
        expr: max by (sink) (umbel_sink_failing) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'the sink {{ $labels.sink }} cannot reach its server: records wait in its spool'
          action: '`umbel ctl get sinks` shows the last error'
      - alert: UmbelSinkLags
        expr: max by (sink) (umbel_sink_lag_seconds) > 900 unless max by (sink) (umbel_sink_paused) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'the sink {{ $labels.sink }} is {{ $value | humanizeDuration }} behind'
          action: '`umbel ctl get sinks` shows whether it fails; if not, its server is slower than the fleet'
      - alert: UmbelSinkSpoolNearlyFull
        expr: max by (sink) (umbel_sink_spool_bytes / (umbel_sink_spool_limit_bytes > 0)) > 0.8
        for: 1m
        labels: { severity: page }
        annotations:
          summary: 'a spool of the sink {{ $labels.sink }} is {{ $value | humanizePercentage }} full'
          action: 'bring its server back, or raise `spool.size`'
      - alert: UmbelSinkDrops
        expr: sum by (sink, reason) (increase(umbel_sink_dropped_total[10m])) > 0
        labels: { severity: page }
        annotations:
          summary: 'the sink {{ $labels.sink }} loses records: {{ $labels.reason }}'
          action: 'see the reasons in docs/sinks.md'
      - alert: UmbelSinkHasDeadLetters
        expr: sum by (sink) (umbel_sink_dead_letters) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'the server of the sink {{ $labels.sink }} refused {{ $value }} records'
          action: '`umbel ctl sink dead-letters {{ $labels.sink }}` says why; then `retry` or `purge`'

  - name: umbel-sites
    rules:
      - alert: UmbelSiteSilent
        expr: max by (site) (umbel_site_silent) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: 'the site {{ $labels.site }} and the cloud have missed three exchanges'
          action: '`umbel ctl sites` at the site shows the last error; it goes on by itself meanwhile'
      - alert: UmbelSiteBehind
        expr: >-
          max by (site) (umbel_site_lag_seconds) > 3600 + max by (site) (umbel_site_interval_seconds)
          unless max by (site) (umbel_site_silent) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: 'changes have waited {{ $value | humanizeDuration }} for the link of the site {{ $labels.site }}'
          action: '`umbel ctl sites` on both ends shows how many, and the last error'

  - name: umbel-history
    rules:
      - alert: UmbelHistoryDrops
        expr: sum by (instance, reason) (increase(umbel_history_dropped_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} does not keep all history: {{ $labels.reason }}'
          action: 'read its log; see the free space of its disk, and `history.max_size`'
      - alert: UmbelHistoryLosesFiles
        expr: >-
          sum by (instance) (increase(umbel_history_evicted_files_total[1h])
          + increase(umbel_history_damaged_files_total[1h])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} deleted history before its time, or found it damaged'
          action: 'its log names the files and why'

  - name: umbel-process
    rules:
      - alert: UmbelFilesNearlyOut
        expr: umbel_process_open_files / umbel_process_open_files_max > 0.80
        for: 5m
        labels: { severity: page }
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the files it may open'
          action: 'raise LimitNOFILE or add a node'
      - alert: UmbelNodeStalls
        expr: umbel_cluster_local_health_multiplier >= 3
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} is late for its timers, and waits {{ $value }} times as long for silent nodes'
          action: 'see what takes its processors, whether its container is throttled, and whether it swaps'
      - alert: UmbelBusy
        expr: >-
          sum by (instance) (rate(umbel_shard_proposals_total{outcome="busy"}[5m]))
          + sum by (instance) (rate(umbel_actors_refused_total{reason="overloaded"}[5m])) > 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} refuses {{ $value | humanize }} commands a second for want of room'
          action: 'see which commands (`umbel_actors_command_seconds`), and whether CPU or disk is at its limit'
      - alert: UmbelReportsDropped
        expr: sum by (instance, reason) (increase(umbel_stream_reports_dropped_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} drops reports of devices: {{ $labels.reason }}'
          action: '`umbel ctl stream status` names the stream, a device and the cause'
      - alert: UmbelEventsRefused
        expr: >-
          sum by (instance) (increase(umbel_device_events_total{outcome="full"}[15m]))
          + sum by (instance) (increase(umbel_media_full_total[15m]) + increase(umbel_media_s3_failures_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} refuses events of devices, or their files'
          action: 'raise the bounds of [events] or [media], shorten their `keep`, or see to the disk or the S3 store'
      - alert: UmbelPanics
        expr: sum by (instance) (increase(umbel_actors_panics_total[15m]) + increase(umbel_http_panics_total[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: '{{ $labels.instance }} met a bug of ours: its log says where'
          action: 'report it with the lines of the log around it'
