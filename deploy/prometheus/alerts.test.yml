# promtool test rules alerts.test.yml. In each test the first 20 minutes are healthy.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'up{instance="n1:8222", job="natsfleet"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetNodeDown, eval_time: 19m}
      - alertname: NatsfleetNodeDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222", job: "natsfleet"}
            exp_annotations: {summary: "n1:8222 cannot be scraped."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_node_up{instance="n1:8222", node="n3"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetNodeMissing, eval_time: 19m}
      - alertname: NatsfleetNodeMissing
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, node: "n3"}
            exp_annotations: {summary: "Other nodes cannot reach n3."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_routes_unreachable{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetRouteDown, eval_time: 19m}
      - alertname: NatsfleetRouteDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 cannot connect a configured route."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_healthy{instance="n1:8222"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetNodeUnhealthy, eval_time: 19m}
      - alertname: NatsfleetNodeUnhealthy
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 is unhealthy; /healthz has the reason."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_process_start_time_seconds{instance="n1:8222", role="supervisor"}', values: 1x10 2x50}
      - {series: 'natsfleet_process_start_time_seconds{instance="n1:8222", role="router"}', values: 1x10 2x30 3x20}
    alert_rule_test:
      - {alertname: NatsfleetRoleRestarted, eval_time: 19m}
      - alertname: NatsfleetRoleRestarted
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", role: "router"}
            exp_annotations: {summary: "The router process of n1:8222 restarted; see the log."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_internal_errors_total{instance="n1:8222", role="router"}', values: 0x40 1x20}
    alert_rule_test:
      - {alertname: NatsfleetInternalError, eval_time: 19m}
      - alertname: NatsfleetInternalError
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", role: "router"}
            exp_annotations: {summary: "The router process of n1:8222 had an internal error; the log has the traceback."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_meta_quorum{instance="n1:8222"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetMetaQuorumLost, eval_time: 19m}
      - alertname: NatsfleetMetaQuorumLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has no meta leader; see /why/quorum."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_quorum{instance="n1:8222", account="APP", stream="ORDERS"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetStreamQuorumLost, eval_time: 19m}
      - alertname: NatsfleetStreamQuorumLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, account: "APP", stream: "ORDERS"}
            exp_annotations: {summary: "Stream APP > ORDERS has no quorum from at least one node; see /why/quorum."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_replicas_missing{instance="n1:8222", account="APP", stream="ORDERS"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetStreamUnderReplicated, eval_time: 19m}
      - alertname: NatsfleetStreamUnderReplicated
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS"}
            exp_annotations: {summary: "Stream APP > ORDERS has fewer current replicas than configured."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_replica_lag_entries{instance="n1:8222", account="APP", stream="ORDERS", replica="n2"}', values: 9x20 5000x40}
    alert_rule_test:
      - {alertname: NatsfleetReplicaLagging, eval_time: 19m}
      - alertname: NatsfleetReplicaLagging
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", replica: "n2"}
            exp_annotations: {summary: "n2 is far behind in stream APP > ORDERS."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_elections_total{instance="n1:8222"}', values: 3x20 3+5x40}
      - {series: 'natsfleet_jetstream_streams{instance="n1:8222"}', values: 2x60}
    alert_rule_test:
      - {alertname: NatsfleetFrequentElections, eval_time: 19m}
      - alertname: NatsfleetFrequentElections
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 keeps winning elections; check the network and disks of its peers."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_recoveries_total{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetQuorumRecovered, eval_time: 19m}
      - alertname: NatsfleetQuorumRecovered
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 recovered a group after a lost quorum; its newest messages may be lost."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_lost_messages_total{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetMessagesLost, eval_time: 19m}
      - alertname: NatsfleetMessagesLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has a stream that lost messages to damaged files; see lost in its stream info."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_damaged_replicas{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetReplicaDamaged, eval_time: 19m}
      - alertname: NatsfleetReplicaDamaged
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has messages that it can neither read nor repair; check its disk and its peers."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_repaired_messages_total{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetMessagesRepaired, eval_time: 19m}
      - alertname: NatsfleetMessagesRepaired
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 repaired damaged messages; check its disk."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_quarantined_replicas{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetReplicaQuarantined, eval_time: 19m}
      - alertname: NatsfleetReplicaQuarantined
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has files in quarantine; inspect them with natsfleet store."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_storage_failing{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetDiskFull, eval_time: 19m}
      - alertname: NatsfleetDiskFull
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "The disk of n1:8222 is full, failing, slow or hung."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_disk_free_bytes{instance="n1:8222"}', values: 50x20 9x40}
      - {series: 'natsfleet_jetstream_disk_bytes{instance="n1:8222"}', values: 100x60}
    alert_rule_test:
      - {alertname: NatsfleetDiskLow, eval_time: 19m}
      - alertname: NatsfleetDiskLow
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "The disk of n1:8222 has less than 10 % free."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_fsync_seconds_bucket{instance="n1:8222", le="0.25"}', values: 0+10x20 200x40}
      - {series: 'natsfleet_jetstream_fsync_seconds_bucket{instance="n1:8222", le="1.0"}', values: 0+10x60}
      - {series: 'natsfleet_jetstream_fsync_seconds_bucket{instance="n1:8222", le="+Inf"}', values: 0+10x60}
    alert_rule_test:
      - {alertname: NatsfleetFsyncSlow, eval_time: 19m}
      - alertname: NatsfleetFsyncSlow
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "The p99 fsync latency of n1:8222 is above 250 ms."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_wal_bytes{instance="n1:8222"}', values: 1e8x20 3e9x40}
    alert_rule_test:
      - {alertname: NatsfleetWalLarge, eval_time: 19m}
      - alertname: NatsfleetWalLarge
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "The WAL of n1:8222 is above 2 GiB; checkpoints are failing or too slow."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_consumer_pending_messages{account="APP", stream="ORDERS", consumer="worker"}', values: 5x60}
      - {series: 'natsfleet_consumer_unacknowledged_messages{account="APP", stream="ORDERS", consumer="worker"}', values: 0x60}
      - {series: 'natsfleet_consumer_ack_floor_sequence{account="APP", stream="ORDERS", consumer="worker"}', values: 0+1x20 20x40}
      - {series: 'natsfleet_consumer_paused{account="APP", stream="ORDERS", consumer="worker"}', values: 0x60}
    alert_rule_test:
      - {alertname: NatsfleetConsumerStalled, eval_time: 19m}
      - alertname: NatsfleetConsumerStalled
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", consumer: "worker"}
            exp_annotations: {summary: "The ack floor of APP > ORDERS > worker is not advancing; see /why/stall."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_source_up{instance="n1:8222", account="APP", stream="ORDERS", origin="EVENTS"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetSourceSilent, eval_time: 19m}
      - alertname: NatsfleetSourceSilent
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", origin: "EVENTS"}
            exp_annotations: {summary: "Stream APP > ORDERS receives no messages or heartbeats from its origin EVENTS."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_leafnode_connected{instance="n1:8222", account="APP", remote="edge"}', values: 1x5 stale}
      - {series: 'natsfleet_leafnode_connected{instance="n2:8222", account="APP", remote="edge"}', values: _x6 1x15 stale}
    alert_rule_test:
      - {alertname: NatsfleetLeafnodeMissing, eval_time: 19m}
      - alertname: NatsfleetLeafnodeMissing
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", remote: "edge"}
            exp_annotations: {summary: "Leafnode edge was connected within the last day but is now disconnected."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_leafnode_remotes_connected{instance="n1:8222"}', values: 1x20 0x40}
      - {series: 'natsfleet_leafnode_remotes{instance="n1:8222"}', values: 1x60}
    alert_rule_test:
      - {alertname: NatsfleetHubUnreachable, eval_time: 19m}
      - alertname: NatsfleetHubUnreachable
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 is disconnected from its hub."}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_expiry_time_seconds{instance="n1:8222", kind="certificate", name="hub.pem"}', values: 1211400x60}
    alert_rule_test:
      - {alertname: NatsfleetCredentialExpiring, eval_time: 19m}
      - alertname: NatsfleetCredentialExpiring
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, kind: "certificate", name: "hub.pem"}
            exp_annotations: {summary: "The certificate hub.pem expires within 14 days."}
