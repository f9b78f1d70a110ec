# Tests that span a day. They have their own file, because the evaluation interval applies to a whole file.
rule_files: [alerts.yml]
evaluation_interval: 5m

tests:
  - name: two releases run side by side for a day
    interval: 1m
    input_series:
      - { series: 'umbel_build_info{instance="a", version="1.0.0"}', values: '1x1500' }
      - { series: 'umbel_build_info{instance="b", version="1.1.0"}', values: '1x1500' }
    alert_rule_test:
      - alertname: UmbelVersionsMixed
        eval_time: 24h10m
        exp_alerts:
          - exp_labels: { severity: ticket }
            exp_annotations:
              summary: '2 releases have run side by side for a day: an upgrade may be unfinished'
              action: 'finish the upgrade: `umbel ctl node list` shows the release of each node'
