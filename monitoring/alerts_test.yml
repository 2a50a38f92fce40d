# Rule tests for ../alerts.yml: `promtool test rules monitoring/alerts_test.yml`, or `make rules`.
#
# Each case's name starts with its alert and "fires" or "does not fire". Series have one sample every
# 15 s. ALERTS is the series that Prometheus writes for pending and firing alerts.
rule_files:
  - ../alerts.yml

evaluation_interval: 30s

tests:
  - name: "IAMLockTimeoutHigh fires: a script changes users with two nodes offline"
    interval: 15s
    input_series:
      - series: 'rustfs_config_lock_timeouts_total{instance="node1:9000",job="holdfast",operation="iam"}'
        values: '0+1x60'
      - series: 'rustfs_config_lock_timeouts_total{instance="node2:9000",job="holdfast",operation="iam"}'
        values: '0+1x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="IAMLockTimeoutHigh",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="IAMLockTimeoutHigh",alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "IAMLockTimeoutHigh does not fire: one failed change a minute, and many lost object locks"
    interval: 15s
    input_series:
      - series: 'rustfs_config_lock_timeouts_total{instance="node1:9000",job="holdfast",operation="iam"}'
        values: '0+1x3 3+0x7 4+0x60'
      - series: 'rustfs_config_lock_timeouts_total{instance="node1:9000",job="holdfast",operation="object"}'
        values: '0+30x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="IAMLockTimeoutHigh",alertstate="firing"})'
        eval_time: 10m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="IAMLockTimeoutHigh",alertstate="firing"})'
        eval_time: 15m
        exp_samples: []

  - name: "MultipleNodesUnreachable fires: two of four nodes lose power; breakers probe occasionally"
    interval: 15s
    input_series:
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node2:9002",class="fast"}'
        values: '0+0x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node3:9002",class="fast"}'
        values: '0x4 2 2 2 1 2 2 1 2x60'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node3:9002",class="bulk"}'
        values: '0x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="fast"}'
        values: '0x4 2 1 2 2 2 1 2 2x60'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="lock"}'
        values: '0x4 2x70'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="MultipleNodesUnreachable",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="MultipleNodesUnreachable",alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "MultipleNodesUnreachable does not fire: one node is offline, all its breakers open"
    interval: 15s
    input_series:
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node2:9002",class="fast"}'
        values: '0x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node3:9002",class="fast"}'
        values: '0x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="fast"}'
        values: '2x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="lock"}'
        values: '2x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="bulk"}'
        values: '2x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="control"}'
        values: '2x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="MultipleNodesUnreachable",alertstate="firing"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="MultipleNodesUnreachable",alertstate="firing"})'
        eval_time: 15m
        exp_samples: []

  - name: "MultipleNodesUnreachable does not fire: a rolling restart, one node at a time"
    interval: 15s
    input_series:
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node2:9002",class="fast"}'
        values: '0x4 2 2 0x70'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node3:9002",class="fast"}'
        values: '0x10 2 2 0x70'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="fast"}'
        values: '0x16 2 2 0x70'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="MultipleNodesUnreachable",alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="MultipleNodesUnreachable",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="MultipleNodesUnreachable",alertstate="firing"})'
        eval_time: 6m
        exp_samples: []

  - name: "ConfigReadTimeoutHigh fires: clients come with unknown keys while three nodes are frozen"
    interval: 15s
    input_series:
      - series: 'rustfs_config_read_timeouts_total{instance="node1:9000",job="holdfast",operation="iam"}'
        values: '0+10x60'
      - series: 'rustfs_config_read_timeouts_total{instance="node1:9000",job="holdfast",operation="config"}'
        values: '0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ConfigReadTimeoutHigh",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ConfigReadTimeoutHigh",alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "ConfigReadTimeoutHigh does not fire: a few reads time out when a node loses power"
    interval: 15s
    input_series:
      - series: 'rustfs_config_read_timeouts_total{instance="node1:9000",job="holdfast",operation="iam"}'
        values: '0 0 0 20+0x60'
      - series: 'rustfs_config_read_timeouts_total{instance="node1:9000",job="holdfast",operation="config"}'
        values: '0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ConfigReadTimeoutHigh",alertstate="firing"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ConfigReadTimeoutHigh",alertstate="firing"})'
        eval_time: 10m
        exp_samples: []

  - name: "DiskStateCheckTimeoutHigh fires: one hung drive, two timeouts in 3 s"
    interval: 15s
    input_series:
      - series: 'rustfs_disk_state_check_timeouts_total{instance="node1:9000",job="holdfast",set="0-0"}'
        values: '0+10x60'
      - series: 'rustfs_disk_state_check_timeouts_total{instance="node2:9000",job="holdfast",set="0-3"}'
        values: '0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DiskStateCheckTimeoutHigh",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DiskStateCheckTimeoutHigh",alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "DiskStateCheckTimeoutHigh does not fire: a drive hung for half a minute, another misses a check occasionally"
    interval: 15s
    input_series:
      - series: 'rustfs_disk_state_check_timeouts_total{instance="node1:9000",job="holdfast",set="0-0"}'
        values: '0 10 20 20x60'
      - series: 'rustfs_disk_state_check_timeouts_total{instance="node2:9000",job="holdfast",set="0-3"}'
        values: '0+1x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DiskStateCheckTimeoutHigh",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DiskStateCheckTimeoutHigh",alertstate="firing"})'
        eval_time: 14m
        exp_samples: []

  - name: "DiskStateCheckSlow fires: one of four drives takes 2.4 s"
    interval: 15s
    input_series:
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="0.01"}'
        values: '0+15x80'
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="2.0"}'
        values: '0+15x80'
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="2.5"}'
        values: '0+20x80'
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="3.0"}'
        values: '0+20x80'
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="+Inf"}'
        values: '0+20x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DiskStateCheckSlow",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DiskStateCheckSlow",alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "DiskStateCheckSlow does not fire: checks take up to 0.5 s, and one in fifty 2.4 s"
    interval: 15s
    input_series:
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="0.25"}'
        values: '0+40x80'
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="0.5"}'
        values: '0+49x80'
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="2.0"}'
        values: '0+49x80'
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="2.5"}'
        values: '0+50x80'
      - series: 'rustfs_disk_state_check_duration_seconds_bucket{instance="node1:9000",job="holdfast",le="+Inf"}'
        values: '0+50x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DiskStateCheckSlow",alertstate="firing"})'
        eval_time: 12m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DiskStateCheckSlow",alertstate="firing"})'
        eval_time: 18m
        exp_samples: []

  - name: "IAMOperationSlow fires: reads wait 3 s twice before a peer responds"
    interval: 15s
    input_series:
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="0.01"}'
        values: '0+1x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="5.0"}'
        values: '0+1x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="7.5"}'
        values: '0+5x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="10.0"}'
        values: '0+5x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="+Inf"}'
        values: '0+5x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="IAMOperationSlow",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="IAMOperationSlow",alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "IAMOperationSlow does not fire: reads of identities take 3 s at most; those of configuration are slow"
    interval: 15s
    input_series:
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="0.01"}'
        values: '0+3x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="3.0"}'
        values: '0+5x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="5.0"}'
        values: '0+5x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="10.0"}'
        values: '0+5x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="iam",le="+Inf"}'
        values: '0+5x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="config",le="5.0"}'
        values: '0x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="config",le="10.0"}'
        values: '0+5x80'
      - series: 'rustfs_config_read_duration_seconds_bucket{instance="node1:9000",job="holdfast",operation="config",le="+Inf"}'
        values: '0+5x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="IAMOperationSlow",alertstate="firing"})'
        eval_time: 12m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="IAMOperationSlow",alertstate="firing"})'
        eval_time: 18m
        exp_samples: []

  - name: "NodeUnreachableExtended fires: one node loses power; three survivors report one alert"
    interval: 15s
    input_series:
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="fast"}'
        values: '0x4 2 2 1 2 2 2 1 2x60'
      - series: 'holdfast_breaker_state{instance="node2:9000",job="holdfast",peer="node4:9002",class="fast"}'
        values: '0x4 2 2 1 2 2 2 1 2x60'
      - series: 'holdfast_breaker_state{instance="node3:9000",job="holdfast",peer="node4:9002",class="fast"}'
        values: '0x4 2 2 1 2 2 2 1 2x60'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node3:9002",class="fast"}'
        values: '0x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="NodeUnreachableExtended",alertstate="firing"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="NodeUnreachableExtended",alertstate="firing"})'
        eval_time: 7m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "NodeUnreachableExtended does not fire: a reboot of three minutes; then its bulk breaker waits half-open for work"
    interval: 15s
    input_series:
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="fast"}'
        values: '0x4 2x12 1 0x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node4:9002",class="bulk"}'
        values: '0x4 2x12 1x80'
      - series: 'holdfast_breaker_state{instance="node1:9000",job="holdfast",peer="node3:9002",class="fast"}'
        values: '0x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="NodeUnreachableExtended",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="NodeUnreachableExtended",alertstate="firing"})'
        eval_time: 8m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="NodeUnreachableExtended",alertstate="firing"})'
        eval_time: 20m
        exp_samples: []

  - name: "OperationDurationSpike fires: deletes take 4.5 s"
    interval: 15s
    input_series:
      - series: 'holdfast_request_first_byte_seconds_sum{instance="node1:9000",job="holdfast",operation="DeleteObject"}'
        values: '0+9x80'
      - series: 'holdfast_request_first_byte_seconds_count{instance="node1:9000",job="holdfast",operation="DeleteObject"}'
        values: '0+2x80'
      - series: 'holdfast_request_first_byte_seconds_sum{instance="node1:9000",job="holdfast",operation="HeadObject"}'
        values: '0+0.01x80'
      - series: 'holdfast_request_first_byte_seconds_count{instance="node1:9000",job="holdfast",operation="HeadObject"}'
        values: '0+0.2x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="OperationDurationSpike",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="OperationDurationSpike",alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "OperationDurationSpike does not fire: large uploads and copies take minutes, everything else is quick"
    interval: 15s
    input_series:
      - series: 'holdfast_request_first_byte_seconds_sum{instance="node1:9000",job="holdfast",operation="PutObject"}'
        values: '0+600x80'
      - series: 'holdfast_request_first_byte_seconds_count{instance="node1:9000",job="holdfast",operation="PutObject"}'
        values: '0+2x80'
      - series: 'holdfast_request_first_byte_seconds_sum{instance="node1:9000",job="holdfast",operation="UploadPart"}'
        values: '0+300x80'
      - series: 'holdfast_request_first_byte_seconds_count{instance="node1:9000",job="holdfast",operation="UploadPart"}'
        values: '0+9x80'
      - series: 'holdfast_request_first_byte_seconds_sum{instance="node1:9000",job="holdfast",operation="CopyObject"}'
        values: '0+300x80'
      - series: 'holdfast_request_first_byte_seconds_count{instance="node1:9000",job="holdfast",operation="CopyObject"}'
        values: '0+1x80'
      - series: 'holdfast_request_first_byte_seconds_sum{instance="node1:9000",job="holdfast",operation="GetObject"}'
        values: '0+0.4x80'
      - series: 'holdfast_request_first_byte_seconds_count{instance="node1:9000",job="holdfast",operation="GetObject"}'
        values: '0+20x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="OperationDurationSpike",alertstate="firing"})'
        eval_time: 12m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="OperationDurationSpike",alertstate="firing"})'
        eval_time: 18m
        exp_samples: []

  - name: "LockRetryRateHigh fires: sixteen clients overwrite one key"
    interval: 15s
    input_series:
      - series: 'rustfs_config_lock_retries_total{instance="node1:9000",job="holdfast",operation="object"}'
        values: '0+12x80'
      - series: 'rustfs_config_lock_retries_total{instance="node2:9000",job="holdfast",operation="object"}'
        values: '0+12x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="LockRetryRateHigh",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="LockRetryRateHigh",alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "LockRetryRateHigh does not fire: a burst of a minute, then occasional retries"
    interval: 15s
    input_series:
      - series: 'rustfs_config_lock_retries_total{instance="node1:9000",job="holdfast",operation="object"}'
        values: '0+60x4 240+1x80'
      - series: 'rustfs_config_lock_retries_total{instance="node1:9000",job="holdfast",operation="iam"}'
        values: '0x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="LockRetryRateHigh",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="LockRetryRateHigh",alertstate="firing"})'
        eval_time: 8m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="LockRetryRateHigh",alertstate="firing"})'
        eval_time: 15m
        exp_samples: []

  - name: "WriteQuorumLost fires: two of four nodes lose power (8+8)"
    interval: 15s
    input_series:
      - series: 'holdfast_set_write_tolerance{instance="node1:9000",job="holdfast",set="0"}'
        values: '7x4 3x2 -1x40'
      - series: 'holdfast_set_write_tolerance{instance="node2:9000",job="holdfast",set="0"}'
        values: '7x4 3x2 -1x40'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="WriteQuorumLost",alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="WriteQuorumLost",alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "WriteQuorumLost does not fire: two nodes reboot for half a minute, then one drive above the quorum is online"
    interval: 15s
    input_series:
      - series: 'holdfast_set_write_tolerance{instance="node1:9000",job="holdfast",set="0"}'
        values: '7x4 -1x2 0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="WriteQuorumLost",alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="WriteQuorumLost",alertstate="firing"})'
        eval_time: 10m
        exp_samples: []

  - name: "ReadQuorumLost fires: three of four nodes lose power"
    interval: 15s
    input_series:
      - series: 'holdfast_set_read_tolerance{instance="node1:9000",job="holdfast",set="0"}'
        values: '8x4 0x2 -4x40'
      - series: 'holdfast_set_read_tolerance{instance="node1:9000",job="holdfast",set="1"}'
        values: '8x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ReadQuorumLost",alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ReadQuorumLost",alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "ReadQuorumLost does not fire: two of four nodes are offline: just enough"
    interval: 15s
    input_series:
      - series: 'holdfast_set_read_tolerance{instance="node1:9000",job="holdfast",set="0"}'
        values: '8x4 0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ReadQuorumLost",alertstate="firing"})'
        eval_time: 5m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ReadQuorumLost",alertstate="firing"})'
        eval_time: 14m
        exp_samples: []

  - name: "StripeMarginSpent fires: one offline node in a 12+4 cluster under load"
    interval: 15s
    input_series:
      - series: 'holdfast_thin_writes_total{instance="node1:9000",job="holdfast",set="0"}'
        values: '0+20x80'
      - series: 'holdfast_stripe_margin_count{instance="node1:9000",job="holdfast",set="0"}'
        values: '0+20x80'
      - series: 'holdfast_set_read_tolerance{instance="node1:9000",job="holdfast",set="0"}'
        values: '1x80'
      - series: 'holdfast_set_drives_online{instance="node1:9000",job="holdfast",set="0"}'
        values: '13x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="StripeMarginSpent",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="StripeMarginSpent",alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "StripeMarginSpent fires: an idle 8+8 cluster with two offline nodes"
    interval: 15s
    input_series:
      - series: 'holdfast_thin_writes_total{instance="node1:9000",job="holdfast",set="0"}'
        values: '0x80'
      - series: 'holdfast_stripe_margin_count{instance="node1:9000",job="holdfast",set="0"}'
        values: '0x80'
      - series: 'holdfast_set_read_tolerance{instance="node1:9000",job="holdfast",set="0"}'
        values: '0x80'
      - series: 'holdfast_set_drives_online{instance="node1:9000",job="holdfast",set="0"}'
        values: '8x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="StripeMarginSpent",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="StripeMarginSpent",alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "StripeMarginSpent does not fire: one offline node in an 8+8 cluster, few writes with too few spare shards; a node with a single drive"
    interval: 15s
    input_series:
      - series: 'holdfast_thin_writes_total{instance="node1:9000",job="holdfast",set="0"}'
        values: '0 1+0x80'
      - series: 'holdfast_stripe_margin_count{instance="node1:9000",job="holdfast",set="0"}'
        values: '0+50x80'
      - series: 'holdfast_set_read_tolerance{instance="node1:9000",job="holdfast",set="0"}'
        values: '4x80'
      - series: 'holdfast_set_drives_online{instance="node1:9000",job="holdfast",set="0"}'
        values: '12x80'
      - series: 'holdfast_set_read_tolerance{instance="single:9000",job="lone",set="0"}'
        values: '0x80'
      - series: 'holdfast_set_drives_online{instance="single:9000",job="lone",set="0"}'
        values: '1x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="StripeMarginSpent",alertstate="firing"})'
        eval_time: 6m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="StripeMarginSpent",alertstate="firing"})'
        eval_time: 12m
        exp_samples: []

  - name: "RepairBacklogOld fires: a node stays offline for an hour"
    interval: 15s
    input_series:
      - series: 'holdfast_repair_oldest_seconds{instance="node1:9000",job="holdfast"}'
        values: '0+15x250'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RepairBacklogOld",alertstate="firing"})'
        eval_time: 35m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="RepairBacklogOld",alertstate="firing"})'
        eval_time: 45m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "RepairBacklogOld does not fire: a long queue that moves"
    interval: 15s
    input_series:
      - series: 'holdfast_repair_oldest_seconds{instance="node1:9000",job="holdfast"}'
        values: '0+15x100 600+1x150'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RepairBacklogOld",alertstate="firing"})'
        eval_time: 35m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="RepairBacklogOld",alertstate="firing"})'
        eval_time: 60m
        exp_samples: []

  - name: "RottenBlocksFound fires: bits flip on a drive that is known, and then clears"
    interval: 15s
    input_series:
      - series: 'holdfast_rotten_blocks_total{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '0x8 2x120'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RottenBlocksFound",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="RottenBlocksFound",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}
      - expr: 'count(ALERTS{alertname="RottenBlocksFound",alertstate="firing"})'
        eval_time: 25m
        exp_samples: []

  - name: "RottenBlocksFound fires: the series first appears with the corrupt block"
    interval: 15s
    input_series:
      - series: 'holdfast_rotten_blocks_total{instance="node1:9000",job="holdfast",drive="node2:9002"}'
        values: '_x8 1x120'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RottenBlocksFound",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="RottenBlocksFound",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}
      - expr: 'count(ALERTS{alertname="RottenBlocksFound",alertstate="firing"})'
        eval_time: 25m
        exp_samples: []

  - name: "RottenBlocksFound does not fire: corrupt blocks found hours ago, and a restart of the node"
    interval: 15s
    input_series:
      - series: 'holdfast_rotten_blocks_total{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '5x120 0x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RottenBlocksFound",alertstate="firing"})'
        eval_time: 20m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="RottenBlocksFound",alertstate="firing"})'
        eval_time: 32m
        exp_samples: []

  - name: "DataCorrupt fires: one read fails, and the alert clears an hour later"
    interval: 15s
    input_series:
      - series: 'holdfast_corrupt_reads_total{instance="node1:9000",job="holdfast"}'
        values: '0x8 1x300'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DataCorrupt",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DataCorrupt",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}
      - expr: 'count(ALERTS{alertname="DataCorrupt",alertstate="firing"})'
        eval_time: 55m
        exp_samples:
          - {labels: '{}', value: 1}
      - expr: 'count(ALERTS{alertname="DataCorrupt",alertstate="firing"})'
        eval_time: 70m
        exp_samples: []

  - name: "DataCorrupt does not fire: a read that failed long ago, and a restart of the node"
    interval: 15s
    input_series:
      - series: 'holdfast_corrupt_reads_total{instance="node1:9000",job="holdfast"}'
        values: '1x120 0x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DataCorrupt",alertstate="firing"})'
        eval_time: 20m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DataCorrupt",alertstate="firing"})'
        eval_time: 32m
        exp_samples: []

  - name: "ScrubOverdue fires: 40 days without a pass"
    interval: 15s
    input_series:
      - series: 'holdfast_scrub_last_pass_timestamp_seconds{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '-3456000x300'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ScrubOverdue",alertstate="firing"})'
        eval_time: 30m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ScrubOverdue",alertstate="firing"})'
        eval_time: 70m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "ScrubOverdue does not fire: the last pass was 30 days ago"
    interval: 15s
    input_series:
      - series: 'holdfast_scrub_last_pass_timestamp_seconds{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '-2592000x300'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ScrubOverdue",alertstate="firing"})'
        eval_time: 70m
        exp_samples: []

  - name: "UndecidedWritesOld fires: writes that two offline nodes hold"
    interval: 15s
    input_series:
      - series: 'holdfast_undecided_oldest_seconds{instance="node1:9000",job="holdfast"}'
        values: '0+15x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="UndecidedWritesOld",alertstate="firing"})'
        eval_time: 6m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="UndecidedWritesOld",alertstate="firing"})'
        eval_time: 9m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "UndecidedWritesOld does not fire: many recent in-doubt writes that are resolved"
    interval: 15s
    input_series:
      - series: 'holdfast_undecided_oldest_seconds{instance="node1:9000",job="holdfast"}'
        values: '0 30 200 10 250 0 299 10x70'
      - series: 'holdfast_undecided_writes{instance="node1:9000",job="holdfast"}'
        values: '500x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="UndecidedWritesOld",alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="UndecidedWritesOld",alertstate="firing"})'
        eval_time: 15m
        exp_samples: []

  - name: "DriveOffline fires: a hung drive and a swapped one"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_state{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '0x4 7x40'
      - series: 'holdfast_drive_state{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '3x50'
      - series: 'holdfast_drive_state{instance="node2:9000",job="holdfast",drive="/data/disk1"}'
        values: '0x50'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DriveOffline",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 2}

  - name: "DriveOffline does not fire: a drive's process is restarted"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_state{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '0x4 8 1 1 0x40'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DriveOffline",alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DriveOffline",alertstate="firing"})'
        eval_time: 5m
        exp_samples: []

  - name: "VaultUnavailable fires: Vault is sealed"
    interval: 15s
    input_series:
      - series: 'holdfast_vault_unavailable{instance="node1:9000",job="holdfast"}'
        values: '0x4 1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="VaultUnavailable",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "VaultUnavailable does not fire: a standby takes over"
    interval: 15s
    input_series:
      - series: 'holdfast_vault_unavailable{instance="node1:9000",job="holdfast"}'
        values: '0x8 1x1 0x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="VaultUnavailable",alertstate="firing"})'
        eval_time: 150s
        exp_samples: []

  - name: "VaultTokenExpiring fires: the token has reached its maximum TTL"
    interval: 15s
    input_series:
      - series: 'holdfast_vault_token_expiring{instance="node1:9000",job="holdfast"}'
        values: '0x4 1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="VaultTokenExpiring",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "VaultTokenExpiring does not fire: the token was replaced"
    interval: 15s
    input_series:
      - series: 'holdfast_vault_token_expiring{instance="node1:9000",job="holdfast"}'
        values: '1x4 0x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="VaultTokenExpiring",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []

  - name: "VaultKeyRefused fires: an object is under a withdrawn version"
    interval: 15s
    input_series:
      - series: 'holdfast_vault_failures_total{instance="node1:9000",job="holdfast",reason="withdrawn"}'
        values: '0x4 1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="VaultKeyRefused",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "VaultKeyRefused does not fire: Vault is sealed, which has its own alert"
    interval: 15s
    input_series:
      - series: 'holdfast_vault_failures_total{instance="node1:9000",job="holdfast",reason="unavailable"}'
        values: '0+5x24'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="VaultKeyRefused",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []

  - name: "CertificateExpiring fires: ten days are left"
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_not_after_timestamp_seconds{instance="node1:9000",job="holdfast"}'
        values: '864000x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="CertificateExpiring",alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "CertificateExpiring does not fire: a month is left, and a node without TLS"
    interval: 15s
    input_series:
      - series: 'holdfast_certificate_not_after_timestamp_seconds{instance="node1:9000",job="holdfast"}'
        values: '2592000x80'
      - series: 'holdfast_build_info{instance="node2:9000",job="holdfast"}'
        values: '1x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="CertificateExpiring",alertstate="firing"})'
        eval_time: 15m
        exp_samples: []

  - name: "DrivesSaturated fires: two drives stay saturated, with a short pause"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_saturated{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1x20 0 0 1x40'
      - series: 'holdfast_drive_saturated{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '1x20 0 0 1x40'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DrivesSaturated",alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DrivesSaturated",alertstate="firing"})'
        eval_time: 11m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "DrivesSaturated does not fire: a burst of five minutes, and a hung drive"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_saturated{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1x20 0x60'
      - series: 'holdfast_drive_saturated{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '0x80'
      - series: 'holdfast_drive_state{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '7x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DrivesSaturated",alertstate="firing"})'
        eval_time: 11m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DrivesSaturated",alertstate="firing"})'
        eval_time: 18m
        exp_samples: []

  - name: "DriveFull fires: its summary says how much will be freed"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_free_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '100x60'
      - series: 'holdfast_drive_total_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1000x60'
      - series: 'holdfast_drive_reclaimable_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1572864x60'
      - series: 'holdfast_drive_free_bytes{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '100x60'
      - series: 'holdfast_drive_total_bytes{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '1000x60'
      - series: 'holdfast_drive_reclaimable_bytes{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing"})'
        eval_time: 8m
        exp_samples:
          - {labels: '{}', value: 2}
    alert_rule_test:
      - alertname: DriveFull
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, component: drives, instance: "node1:9000", drive: /data/disk1}
            exp_annotations:
              summary: /data/disk1 on node1:9000 is low on space; 1.5MiB will be freed
              description: The drive is 90% full (threshold 85 %).
              remediation: Delete objects, old versions or incomplete uploads (`holdfast bucket uploads`), or add space (`holdfast drive add`; `holdfast layout` shows where).
              runbook: docs/ALERTS.md#drivefull
          - exp_labels: {severity: warning, component: drives, instance: "node1:9000", drive: /data/disk2}
            exp_annotations:
              summary: /data/disk2 on node1:9000 is low on space
              description: The drive is 90% full (threshold 85 %).
              remediation: Delete objects, old versions or incomplete uploads (`holdfast bucket uploads`), or add space (`holdfast drive add`; `holdfast layout` shows where).
              runbook: docs/ALERTS.md#drivefull

  - name: "DriveFull fires: 90 % is a warning"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_free_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '100x60'
      - series: 'holdfast_drive_total_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1000x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing",severity="warning"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing",severity="warning"})'
        eval_time: 8m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "DriveFull fires: 97 % is critical"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_free_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '30x60'
      - series: 'holdfast_drive_total_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1000x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing",severity="critical"})'
        eval_time: 0m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing",severity="critical"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "DriveFull fires: a drive with a large reserve refuses new data at 80 %"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_free_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '200x60'
      - series: 'holdfast_drive_total_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1000x60'
      - series: 'holdfast_drive_reserve_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '250x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing",severity="critical"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "DriveFull does not fire: 90 % is not critical"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_free_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '100x60'
      - series: 'holdfast_drive_total_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1000x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing",severity="critical"})'
        eval_time: 8m
        exp_samples: []

  - name: "DriveFull does not fire: 80 %, and a drive whose size is not known"
    interval: 15s
    input_series:
      - series: 'holdfast_drive_free_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '200x60'
      - series: 'holdfast_drive_total_bytes{instance="node1:9000",job="holdfast",drive="/data/disk1"}'
        values: '1000x60'
      - series: 'holdfast_drive_free_bytes{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '0x60'
      - series: 'holdfast_drive_total_bytes{instance="node1:9000",job="holdfast",drive="/data/disk2"}'
        values: '0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing"})'
        eval_time: 8m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="DriveFull",alertstate="firing"})'
        eval_time: 14m
        exp_samples: []

  - name: "LockHealthDegraded fires: one of four nodes is offline"
    interval: 15s
    input_series:
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node2:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node3:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node4:9002"}'
        values: '1x4 0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="LockHealthDegraded",alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="LockHealthDegraded",alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "LockHealthDegraded does not fire: a healthy cluster of four, of two, and a quorum that is lost"
    interval: 15s
    input_series:
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node2:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node3:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node4:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="pair:9000",job="pair",peer="other:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="lone:9000",job="lost",peer="x1:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="lone:9000",job="lost",peer="x2:9002"}'
        values: '0x60'
      - series: 'holdfast_peer_up{instance="lone:9000",job="lost",peer="x3:9002"}'
        values: '0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="LockHealthDegraded",alertstate="firing"})'
        eval_time: 6m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="LockHealthDegraded",alertstate="firing"})'
        eval_time: 14m
        exp_samples: []

  - name: "LockHealthUnhealthy fires: two of four nodes are offline"
    interval: 15s
    input_series:
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node2:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node3:9002"}'
        values: '1x4 0x60'
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node4:9002"}'
        values: '1x4 0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="LockHealthUnhealthy",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="LockHealthUnhealthy",alertstate="firing"})'
        eval_time: 4m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "LockHealthUnhealthy does not fire: one of four, and two of five"
    interval: 15s
    input_series:
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node2:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node3:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="node1:9000",job="holdfast",peer="node4:9002"}'
        values: '0x60'
      - series: 'holdfast_peer_up{instance="five:9000",job="five",peer="x1:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="five:9000",job="five",peer="x2:9002"}'
        values: '1x60'
      - series: 'holdfast_peer_up{instance="five:9000",job="five",peer="x3:9002"}'
        values: '0x60'
      - series: 'holdfast_peer_up{instance="five:9000",job="five",peer="x4:9002"}'
        values: '0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="LockHealthUnhealthy",alertstate="firing"})'
        eval_time: 6m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="LockHealthUnhealthy",alertstate="firing"})'
        eval_time: 14m
        exp_samples: []

  - name: "CascadingFailureDetected fires: lock timeouts follow the loss of a peer, and the alert clears"
    interval: 15s
    input_series:
      - series: 'holdfast_cascade_active{instance="node1:9000",job="holdfast",pattern="peer_unreachable_to_lock_timeout"}'
        values: '0x4 1 1 1 0x40'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="CascadingFailureDetected",alertstate="firing"})'
        eval_time: 45s
        exp_samples: []
      - expr: 'count(ALERTS{alertname="CascadingFailureDetected",alertstate="firing"})'
        eval_time: 90s
        exp_samples:
          - {labels: '{}', value: 1}
      - expr: 'count(ALERTS{alertname="CascadingFailureDetected",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []

  - name: "CascadingFailureDetected does not fire: nothing follows"
    interval: 15s
    input_series:
      - series: 'holdfast_cascade_active{instance="node1:9000",job="holdfast",pattern="peer_unreachable_to_lock_timeout"}'
        values: '0x60'
      - series: 'holdfast_cascades_total{instance="node1:9000",job="holdfast",pattern="peer_unreachable_to_lock_timeout"}'
        values: '3x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="CascadingFailureDetected",alertstate="firing"})'
        eval_time: 5m
        exp_samples: []

  - name: "RecurringCascadingFailures fires: a node that loses power four times in an hour"
    interval: 15s
    input_series:
      - series: 'holdfast_cascades_total{instance="node1:9000",job="holdfast",pattern="peer_unreachable_to_lock_timeout"}'
        values: '0x40 1x40 2x40 3x40 4x40'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RecurringCascadingFailures",alertstate="firing"})'
        eval_time: 15m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="RecurringCascadingFailures",alertstate="firing"})'
        eval_time: 45m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "RecurringCascadingFailures does not fire: twice in an hour"
    interval: 15s
    input_series:
      - series: 'holdfast_cascades_total{instance="node1:9000",job="holdfast",pattern="peer_unreachable_to_lock_timeout"}'
        values: '0x60 1x80 2x100'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="RecurringCascadingFailures",alertstate="firing"})'
        eval_time: 20m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="RecurringCascadingFailures",alertstate="firing"})'
        eval_time: 50m
        exp_samples: []

  - name: "ClockSkew fires: one node is a minute ahead, another a minute behind"
    interval: 15s
    input_series:
      - series: 'holdfast_clock_timestamp_seconds{instance="node1:9000",job="holdfast"}'
        values: '60+15x80'
      - series: 'holdfast_clock_timestamp_seconds{instance="node2:9000",job="holdfast"}'
        values: '-60+15x80'
      - series: 'holdfast_clock_timestamp_seconds{instance="node3:9000",job="holdfast"}'
        values: '0+15x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ClockSkew",alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ClockSkew",alertstate="firing"})'
        eval_time: 7m
        exp_samples:
          - {labels: '{}', value: 2}

  - name: "ClockSkew does not fire: scrapes that take some seconds"
    interval: 15s
    input_series:
      - series: 'holdfast_clock_timestamp_seconds{instance="node1:9000",job="holdfast"}'
        values: '9+15x80'
      - series: 'holdfast_clock_timestamp_seconds{instance="node2:9000",job="holdfast"}'
        values: '0+15x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ClockSkew",alertstate="firing"})'
        eval_time: 7m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ClockSkew",alertstate="firing"})'
        eval_time: 18m
        exp_samples: []

  - name: "ConditionDegraded fires: a drive is avoided for a quarter of an hour"
    interval: 15s
    input_series:
      - series: 'holdfast_condition_step{instance="node1:9000",job="holdfast",kind="drive",name="/data/disk2"}'
        values: '0x8 1x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ConditionDegraded",alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ConditionDegraded",alertstate="firing"})'
        eval_time: 14m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "ConditionDegraded does not fire: a drive is offline, which DriveOffline reports, or briefly avoided"
    interval: 15s
    input_series:
      - series: 'holdfast_condition_step{instance="node1:9000",job="holdfast",kind="drive",name="/data/disk2"}'
        values: '0x8 2x8 3x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ConditionDegraded",alertstate="firing"})'
        eval_time: 9m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ConditionDegraded",alertstate="firing"})'
        eval_time: 14m
        exp_samples: []

  - name: "FailurePredicted fires: a drive has been slow for hours"
    interval: 15s
    input_series:
      - series: 'holdfast_condition_failing{instance="node1:9000",job="holdfast",kind="drive",name="/data/disk2"}'
        values: '0x8 1x80'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="FailurePredicted",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="FailurePredicted",alertstate="firing"})'
        eval_time: 5m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "FailurePredicted does not fire: every drive is healthy"
    interval: 15s
    input_series:
      - series: 'holdfast_condition_failing{instance="node1:9000",job="holdfast",kind="drive",name="/data/disk2"}'
        values: '0x100'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="FailurePredicted",alertstate="firing"})'
        eval_time: 1m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="FailurePredicted",alertstate="firing"})'
        eval_time: 5m
        exp_samples: []

  - name: "ReplicationBehind fires: the remote target has been down for half an hour"
    interval: 15s
    input_series:
      - series: 'holdfast_replication_oldest_seconds{instance="node1:9000",job="holdfast"}'
        values: '0+15x160'
      - series: 'holdfast_replication_oldest_seconds{instance="node2:9000",job="holdfast"}'
        values: '0x160'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ReplicationBehind",alertstate="firing"})'
        eval_time: 15m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ReplicationBehind",alertstate="firing"})'
        eval_time: 25m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "ReplicationBehind does not fire: versions wait for minutes"
    interval: 15s
    input_series:
      - series: 'holdfast_replication_oldest_seconds{instance="node1:9000",job="holdfast"}'
        values: '0x20 600x140'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ReplicationBehind",alertstate="firing"})'
        eval_time: 15m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="ReplicationBehind",alertstate="firing"})'
        eval_time: 30m
        exp_samples: []

  - name: "Overloaded fires: uploads are rejected for ten minutes"
    interval: 15s
    input_series:
      - series: 'holdfast_admission_refused_total{instance="node1:9000",job="holdfast",class="upload"}'
        values: '0+30x60'
      - series: 'holdfast_admission_refused_total{instance="node1:9000",job="holdfast",class="read"}'
        values: '0x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="Overloaded",alertstate="firing"})'
        eval_time: 12m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "Overloaded does not fire: a burst of a minute"
    interval: 15s
    input_series:
      - series: 'holdfast_admission_refused_total{instance="node1:9000",job="holdfast",class="upload"}'
        values: '0+100x4 400x60'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="Overloaded",alertstate="firing"})'
        eval_time: 12m
        exp_samples: []

  - name: "MemoryBeyondLimit fires: a node leaks memory"
    interval: 15s
    input_series:
      - series: 'holdfast_memory_limit_bytes{instance="node1:9000",job="holdfast"}'
        values: '512000000x160'
      - series: 'holdfast_memory_bytes{instance="node1:9000",job="holdfast"}'
        values: '400000000+4000000x160'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="MemoryBeyondLimit",alertstate="firing"})'
        eval_time: 35m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "MemoryBeyondLimit does not fire: a load peak exceeds the limit for a few minutes"
    interval: 15s
    input_series:
      - series: 'holdfast_memory_limit_bytes{instance="node1:9000",job="holdfast"}'
        values: '512000000x160'
      - series: 'holdfast_memory_bytes{instance="node1:9000",job="holdfast"}'
        values: '120000000x40 600000000x20 500000000x100'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="MemoryBeyondLimit",alertstate="firing"})'
        eval_time: 35m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="MemoryBeyondLimit",alertstate="firing"})'
        eval_time: 14m
        exp_samples: []

  - name: "AllNodesDown fires: every target has failed since Prometheus started"
    interval: 15s
    input_series:
      - series: 'up{instance="node1:9000",job="holdfast"}'
        values: '0x20'
      - series: 'up{instance="node2:9000",job="holdfast"}'
        values: '0x20'
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="AllNodesDown",alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{job="holdfast"}', value: 1}

  - name: "AllNodesDown fires: the pods disappear in one of two namespaces"
    interval: 15s
    input_series:
      - series: 'holdfast_clock_timestamp_seconds{instance="10.0.0.1:9000",job="backups",namespace="a"}'
        values: '0+15x4 stale'
      - series: 'holdfast_clock_timestamp_seconds{instance="10.0.0.2:9000",job="backups",namespace="b"}'
        values: '0+15x20'
    promql_expr_test:
      - expr: 'count by (namespace) (ALERTS{alertname="AllNodesDown",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{namespace="a"}', value: 1}

  - name: "AllNodesDown fires: Prometheus has no target"
    interval: 15s
    input_series: []
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="AllNodesDown",alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "AllNodesDown does not fire: one node responds, and another program is down"
    interval: 15s
    input_series:
      - series: 'up{instance="node1:9000",job="holdfast"}'
        values: '1x20'
      - series: 'holdfast_clock_timestamp_seconds{instance="node1:9000",job="holdfast"}'
        values: '0+15x20'
      - series: 'up{instance="node2:9000",job="holdfast"}'
        values: '1 0x20'
      - series: 'holdfast_clock_timestamp_seconds{instance="node2:9000",job="holdfast"}'
        values: '0 stale'
      - series: 'up{instance="db:9187",job="postgres"}'
        values: '0x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="AllNodesDown"})'
        eval_time: 4m
        exp_samples: []

  - name: "NodeNotServing fires: the drive is mounted five minutes after the start"
    interval: 15s
    input_series:
      - series: 'holdfast_clock_timestamp_seconds{instance="node1:9000",job="holdfast"}'
        values: '0+15x40'
      - series: 'holdfast_set_drives_online{instance="node1:9000",job="holdfast",set="0"}'
        values: '_x20 1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="NodeNotServing",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}
      - expr: 'count(ALERTS{alertname="NodeNotServing",alertstate="firing"})'
        eval_time: 7m
        exp_samples: []

  - name: "NodeNotServing does not fire: the start takes a minute"
    interval: 15s
    input_series:
      - series: 'holdfast_clock_timestamp_seconds{instance="node1:9000",job="holdfast"}'
        values: '0+15x40'
      - series: 'holdfast_set_drives_online{instance="node1:9000",job="holdfast",set="0"}'
        values: '_x4 1x36'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="NodeNotServing",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []
      - expr: 'count(ALERTS{alertname="NodeNotServing",alertstate="firing"})'
        eval_time: 7m
        exp_samples: []

  - name: "ObjectsUnreadable fires: for three minutes"
    interval: 15s
    input_series:
      - series: 'holdfast_unreadable_objects{instance="node1:9000",job="holdfast"}'
        values: '1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ObjectsUnreadable",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "ObjectsUnreadable does not fire: for half a minute"
    interval: 15s
    input_series:
      - series: 'holdfast_unreadable_objects{instance="node1:9000",job="holdfast"}'
        values: '0x9 1x2 0x8'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ObjectsUnreadable",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []

  - name: "IdentitiesUnreadable fires: for three minutes"
    interval: 15s
    input_series:
      - series: 'holdfast_identity_unreadable{instance="node1:9000",job="holdfast"}'
        values: '1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="IdentitiesUnreadable",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "IdentitiesUnreadable does not fire: for half a minute"
    interval: 15s
    input_series:
      - series: 'holdfast_identity_unreadable{instance="node1:9000",job="holdfast"}'
        values: '0x9 1x2 0x8'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="IdentitiesUnreadable",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []

  - name: "StorageFull fires: for three minutes"
    interval: 15s
    input_series:
      - series: 'holdfast_set_full{instance="node1:9000",job="holdfast",set="0"}'
        values: '1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="StorageFull",alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "StorageFull does not fire: for half a minute"
    interval: 15s
    input_series:
      - series: 'holdfast_set_full{instance="node1:9000",job="holdfast",set="0"}'
        values: '0x9 1x2 0x8'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="StorageFull",alertstate="firing"})'
        eval_time: 3m
        exp_samples: []

  - name: "ActionRequired fires: for a blocked job"
    interval: 15s
    input_series:
      - series: 'holdfast_problem{instance="node1:9000",job="holdfast",code="JobBlocked",subject="events",severity="warning",needs_action="true",notify="true"}'
        values: '1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ActionRequired",alertstate="firing",severity="warning"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "ActionRequired fires: as critical for a standby that has stopped following"
    interval: 15s
    input_series:
      - series: 'holdfast_problem{instance="node1:9000",job="holdfast",code="StandbyStopped",subject="",severity="critical",needs_action="true",notify="true"}'
        values: '1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ActionRequired",alertstate="firing",code="StandbyStopped",severity="critical"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{}', value: 1}

  - name: "ActionRequired does not fire: for a problem that has just begun"
    interval: 15s
    input_series:
      - series: 'holdfast_problem{instance="node1:9000",job="holdfast",code="JobBlocked",subject="events",severity="warning",needs_action="true",notify="false"}'
        values: '1x20'
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="ActionRequired",alertstate="firing",severity="warning"})'
        eval_time: 3m
        exp_samples: []
