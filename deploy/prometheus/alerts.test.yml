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
            exp_annotations: {summary: "n1:8222 cannot be scraped.", runbook: "docs/runbook.md#nodedown"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_node_up{instance="n1:8222", node="n3"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetNodeMissing, eval_time: 19m}
      - alertname: NatsfleetNodeMissing
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, node: "n3"}
            exp_annotations: {summary: "Other nodes cannot reach n3.", runbook: "docs/runbook.md#nodemissing"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_routes_unreachable{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetRouteDown, eval_time: 19m}
      - alertname: NatsfleetRouteDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 cannot connect a configured route.", runbook: "docs/runbook.md#routedown"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_healthy{instance="n1:8222"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetNodeUnhealthy, eval_time: 19m}
      - alertname: NatsfleetNodeUnhealthy
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 is unhealthy; /healthz has the reason.", runbook: "docs/runbook.md#nodeunhealthy"}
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
            exp_annotations: {summary: "The router process of n1:8222 restarted; see the log.", runbook: "docs/runbook.md#rolerestarted"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_internal_errors_total{instance="n1:8222", role="router"}', values: 0x40 1x20}
    alert_rule_test:
      - {alertname: NatsfleetInternalError, eval_time: 19m}
      - alertname: NatsfleetInternalError
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", role: "router"}
            exp_annotations: {summary: "The router process of n1:8222 had an internal error; the log has the traceback.", runbook: "docs/runbook.md#internalerror"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_long_step_seconds_total{instance="n1:8222", role="jetstream", thread="stream_worker"}', values: 0x10 0.5x29 5x20}
    alert_rule_test:
      - {alertname: NatsfleetLongSteps, eval_time: 19m}
      - alertname: NatsfleetLongSteps
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", role: "jetstream", thread: "stream_worker"}
            exp_annotations: {summary: "The stream_worker thread in the jetstream process of n1:8222 ran long steps; see the log.", runbook: "docs/runbook.md#longsteps"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_meta_quorum{instance="n1:8222"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetMetaQuorumLost, eval_time: 19m}
      - alertname: NatsfleetMetaQuorumLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has no meta leader; see /why/quorum.", runbook: "docs/runbook.md#metaquorumlost"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_quorum{instance="n1:8222", account="APP", stream="ORDERS"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetStreamQuorumLost, eval_time: 19m}
      - alertname: NatsfleetStreamQuorumLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, account: "APP", stream: "ORDERS"}
            exp_annotations: {summary: "Stream APP > ORDERS has no quorum from at least one node; see /why/quorum.", runbook: "docs/runbook.md#streamquorumlost"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_replicas_missing{instance="n1:8222", account="APP", stream="ORDERS"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetStreamUnderReplicated, eval_time: 19m}
      - alertname: NatsfleetStreamUnderReplicated
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS"}
            exp_annotations: {summary: "Stream APP > ORDERS has fewer current replicas than configured.", runbook: "docs/runbook.md#streamunderreplicated"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_move_blocked{instance="n1:8222", account="APP", stream="ORDERS"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetStreamMoveBlocked, eval_time: 19m}
      - alertname: NatsfleetStreamMoveBlocked
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS"}
            exp_annotations: {summary: "The move of stream APP > ORDERS waits for a server.", runbook: "docs/runbook.md#streammoveblocked"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_replica_lag_entries{instance="n1:8222", account="APP", stream="ORDERS", replica="n2"}', values: 9x20 5000x40}
    alert_rule_test:
      - {alertname: NatsfleetReplicaLagging, eval_time: 19m}
      - alertname: NatsfleetReplicaLagging
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", replica: "n2"}
            exp_annotations: {summary: "n2 is far behind in stream APP > ORDERS.", runbook: "docs/runbook.md#replicalagging"}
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
            exp_annotations: {summary: "n1:8222 keeps winning elections; check the network and disks of its peers.", runbook: "docs/runbook.md#frequentelections"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_recoveries_total{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetQuorumRecovered, eval_time: 19m}
      - alertname: NatsfleetQuorumRecovered
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 recovered a group after a lost quorum; its newest messages may be lost.", runbook: "docs/runbook.md#quorumrecovered"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_lost_messages_total{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetMessagesLost, eval_time: 19m}
      - alertname: NatsfleetMessagesLost
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has a stream that lost messages to damaged files; see lost in its stream info.", runbook: "docs/runbook.md#messageslost"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_damaged_replicas{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetReplicaDamaged, eval_time: 19m}
      - alertname: NatsfleetReplicaDamaged
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has messages that it can neither read nor repair; check its disk and its peers.", runbook: "docs/runbook.md#replicadamaged"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_repaired_messages_total{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetMessagesRepaired, eval_time: 19m}
      - alertname: NatsfleetMessagesRepaired
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 repaired damaged messages; check its disk.", runbook: "docs/runbook.md#messagesrepaired"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_quarantined_replicas{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetReplicaQuarantined, eval_time: 19m}
      - alertname: NatsfleetReplicaQuarantined
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has files in quarantine; inspect them with natsfleet store.", runbook: "docs/runbook.md#replicaquarantined"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_storage_failing{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetDiskFull, eval_time: 19m}
      - alertname: NatsfleetDiskFull
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222"}
            exp_annotations: {summary: "The disk of n1:8222 is full, failing, slow or hung.", runbook: "docs/runbook.md#diskfull"}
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
            exp_annotations: {summary: "The disk of n1:8222 has less than 10 % free.", runbook: "docs/runbook.md#disklow"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_wal_bytes{instance="n1:8222"}', values: 1e8x20 3e9x40}
    alert_rule_test:
      - {alertname: NatsfleetWalLarge, eval_time: 19m}
      - alertname: NatsfleetWalLarge
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "The WAL of n1:8222 is above 2 GiB; checkpoints are failing or too slow.", runbook: "docs/runbook.md#wallarge"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_source_up{instance="n1:8222", account="APP", stream="ORDERS", origin="EVENTS"}', values: 1x20 0x40}
    alert_rule_test:
      - {alertname: NatsfleetSourceSilent, eval_time: 19m}
      - alertname: NatsfleetSourceSilent
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", origin: "EVENTS"}
            exp_annotations: {summary: "Stream APP > ORDERS receives no messages or heartbeats from its origin EVENTS.", runbook: "docs/runbook.md#sourcesilent"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_leafnode_connected{instance="n1:8222", account="APP", remote="edge"}', values: 1x5 stale}
      - {series: 'natsfleet_leafnode_connected{instance="n2:8222", account="APP", remote="edge"}', values: _x6 1x15 stale}
      - {series: 'natsfleet_leafnode_expected{instance="n1:8222", remote="edge"}', values: 1x60}
      - {series: 'natsfleet_leafnode_expected{instance="n1:8222", remote="new"}', values: _x20 1x40}
      - {series: 'natsfleet_leafnode_connected{instance="n1:8222", account="APP", remote="stolen"}', values: 1x5 stale}
      - {series: 'natsfleet_leafnode_revoked{instance="n1:8222", remote="stolen"}', values: _x6 1x54}
    alert_rule_test:
      - {alertname: NatsfleetLeafnodeMissing, eval_time: 19m}
      - alertname: NatsfleetLeafnodeMissing
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", remote: "edge"}
            exp_annotations: {summary: "Leafnode edge is not connected.", runbook: "docs/runbook.md#leafnodemissing"}
          - exp_labels: {severity: warning, remote: "new"}
            exp_annotations: {summary: "Leafnode new is not connected.", runbook: "docs/runbook.md#leafnodemissing"}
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
            exp_annotations: {summary: "n1:8222 is disconnected from its hub.", runbook: "docs/runbook.md#hubunreachable"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_domain_split{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetDomainSplit, eval_time: 19m}
      - alertname: NatsfleetDomainSplit
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 runs a second JetStream in its domain.", runbook: "docs/runbook.md#domainsplit"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_certificate_rejected{instance="n1:8222"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetCertificateRejected, eval_time: 19m}
      - alertname: NatsfleetCertificateRejected
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has rejected changed certificate files.", runbook: "docs/runbook.md#certificaterejected"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_expiry_warning_time_seconds{instance="n1:8222", kind="certificate", name="hub.pem"}', values: 1800x60}
    alert_rule_test:
      - {alertname: NatsfleetCredentialExpiring, eval_time: 19m}
      - alertname: NatsfleetCredentialExpiring
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, kind: "certificate", name: "hub.pem"}
            exp_annotations: {summary: "The certificate hub.pem expires soon.", runbook: "docs/runbook.md#credentialexpiring"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_disk_free_bytes{instance="n1:8222"}', values: 1000x20 980-20x40}
    alert_rule_test:
      - {alertname: NatsfleetDiskFillingUp, eval_time: 19m}
      - alertname: NatsfleetDiskFillingUp
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "At its present rate, the disk of n1:8222 is full within four hours.", runbook: "docs/runbook.md#diskfillingup"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_backup_overdue{instance="n1:8222", account="APP"}', values: 0x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetBackupOverdue, eval_time: 19m}
      - alertname: NatsfleetBackupOverdue
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, account: APP}
            exp_annotations: {summary: "The backup of account APP is overdue.", runbook: "docs/runbook.md#backupoverdue"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_stream_dead_letters_stuck{instance="n1:8222", account="A", stream="S"}', values: 0x20 3x40}
    alert_rule_test:
      - {alertname: NatsfleetDeadLettersStuck, eval_time: 19m}
      - alertname: NatsfleetDeadLettersStuck
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "A", stream: "S"}
            exp_annotations: {summary: "Stream A > S has dead letters that their stream does not store.", runbook: "docs/runbook.md#deadlettersstuck"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_login_failures_total{instance="n1:8222"}', values: 0x20 5+5x40}
    alert_rule_test:
      - {alertname: NatsfleetLoginsFailing, eval_time: 19m}
      - alertname: NatsfleetLoginsFailing
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 keeps refusing logins.", runbook: "docs/runbook.md#loginsfailing"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_server_info{instance="n1:8222", cluster="C", version="1.0.0"}', values: 1x60}
      - {series: 'natsfleet_server_info{instance="n2:8222", cluster="C", version="1.1.0"}', values: _x21 1x39}
    alert_rule_test:
      - {alertname: NatsfleetMixedVersions, eval_time: 19m}
      - alertname: NatsfleetMixedVersions
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: "C"}
            exp_annotations: {summary: "The nodes of cluster C run different versions.", runbook: "docs/runbook.md#mixedversions"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_jetstream_upgrade_unfinalized{instance="n1:8222"}', values: 0x20 1x10200}
    alert_rule_test:
      - {alertname: NatsfleetUpgradeNotFinalized, eval_time: 19m}
      - alertname: NatsfleetUpgradeNotFinalized
        eval_time: 169h
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has kept an earlier stored format for a week.", runbook: "docs/runbook.md#upgradenotfinalized"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="PublishesRefused", instance="n1:8222", reason="stream_full", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetPublishesRefused, eval_time: 19m}
      - alertname: NatsfleetPublishesRefused
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222", reason: "stream_full", account: "APP"}
            exp_annotations: {summary: "Publishes are refused on n1:8222 (stream_full) in APP.", runbook: "docs/runbook.md#publishesrefused"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ConsumerLostMessages", account="APP", stream="ORDERS", consumer="worker"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetConsumerLostMessages, eval_time: 19m}
      - alertname: NatsfleetConsumerLostMessages
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, account: "APP", stream: "ORDERS", consumer: "worker"}
            exp_annotations: {summary: "APP > ORDERS > worker has lost messages to retention.", runbook: "docs/runbook.md#consumerlostmessages"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ConnectionsRefused", instance="n1:8222", reason="account_connections", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetConnectionsRefused, eval_time: 19m}
      - alertname: NatsfleetConnectionsRefused
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222", reason: "account_connections", account: "APP"}
            exp_annotations: {summary: "Connections are refused on n1:8222 (account_connections) in APP.", runbook: "docs/runbook.md#connectionsrefused"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ConsumerStalled", account="APP", stream="ORDERS", consumer="worker"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetConsumerStalled, eval_time: 19m}
      - alertname: NatsfleetConsumerStalled
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", consumer: "worker"}
            exp_annotations: {summary: "APP > ORDERS > worker is stalled; see /why/stall.", runbook: "docs/runbook.md#consumerstalled"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ConsumerNearRetention", account="APP", stream="ORDERS", consumer="worker"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetConsumerNearRetention, eval_time: 19m}
      - alertname: NatsfleetConsumerNearRetention
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", consumer: "worker"}
            exp_annotations: {summary: "APP > ORDERS > worker is about to lose messages to retention.", runbook: "docs/runbook.md#consumernearretention"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ConsumerBehind", account="APP", stream="ORDERS", consumer="worker"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetConsumerBehind, eval_time: 19m}
      - alertname: NatsfleetConsumerBehind
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", consumer: "worker"}
            exp_annotations: {summary: "APP > ORDERS > worker is behind; see /why/stall.", runbook: "docs/runbook.md#consumerbehind"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ConsumerRedelivering", account="APP", stream="ORDERS", consumer="worker"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetConsumerRedelivering, eval_time: 19m}
      - alertname: NatsfleetConsumerRedelivering
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", consumer: "worker"}
            exp_annotations: {summary: "APP > ORDERS > worker keeps redelivering its messages.", runbook: "docs/runbook.md#consumerredelivering"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="MessagesGivenUp", account="APP", stream="ORDERS", consumer="worker"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetMessagesGivenUp, eval_time: 19m}
      - alertname: NatsfleetMessagesGivenUp
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "ORDERS", consumer: "worker"}
            exp_annotations: {summary: "APP > ORDERS > worker has given up messages at max_deliver.", runbook: "docs/runbook.md#messagesgivenup"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="SlowConsumers", instance="n1:8222", reason="slow_consumer", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetSlowConsumers, eval_time: 19m}
      - alertname: NatsfleetSlowConsumers
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "slow_consumer", account: "APP"}
            exp_annotations: {summary: "Subscribers are too slow on n1:8222 (slow_consumer) in APP.", runbook: "docs/runbook.md#slowconsumers"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="MessagesDropped", instance="n1:8222", reason="dropped", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetMessagesDropped, eval_time: 19m}
      - alertname: NatsfleetMessagesDropped
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "dropped", account: "APP"}
            exp_annotations: {summary: "Messages are dropped on n1:8222 (dropped) in APP.", runbook: "docs/runbook.md#messagesdropped"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="MessagesRejected", instance="n1:8222", reason="publish_denied", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetMessagesRejected, eval_time: 19m}
      - alertname: NatsfleetMessagesRejected
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "publish_denied", account: "APP"}
            exp_annotations: {summary: "Messages are rejected on n1:8222 (publish_denied) in APP.", runbook: "docs/runbook.md#messagesrejected"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="JetStreamUnavailable", instance="n1:8222", reason="no_leader", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetJetStreamUnavailable, eval_time: 19m}
      - alertname: NatsfleetJetStreamUnavailable
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "no_leader", account: "APP"}
            exp_annotations: {summary: "JetStream does not serve requests on n1:8222 (no_leader) in APP.", runbook: "docs/runbook.md#jetstreamunavailable"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="RequestsRefused", instance="n1:8222", reason="stream_limit", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetRequestsRefused, eval_time: 19m}
      - alertname: NatsfleetRequestsRefused
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "stream_limit", account: "APP"}
            exp_annotations: {summary: "JetStream requests are refused on n1:8222 (stream_limit) in APP.", runbook: "docs/runbook.md#requestsrefused"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="SubscriptionsRefused", instance="n1:8222", reason="subscribe_denied", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetSubscriptionsRefused, eval_time: 19m}
      - alertname: NatsfleetSubscriptionsRefused
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "subscribe_denied", account: "APP"}
            exp_annotations: {summary: "Subscriptions are refused on n1:8222 (subscribe_denied) in APP.", runbook: "docs/runbook.md#subscriptionsrefused"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="NoResponders", instance="n1:8222", reason="no_responders", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetNoResponders, eval_time: 19m}
      - alertname: NatsfleetNoResponders
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "no_responders", account: "APP"}
            exp_annotations: {summary: "Nobody answers requests on n1:8222 (no_responders) in APP.", runbook: "docs/runbook.md#noresponders"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ConnectionsClosed", instance="n1:8222", reason="stale_connection", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetConnectionsClosed, eval_time: 19m}
      - alertname: NatsfleetConnectionsClosed
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "stale_connection", account: "APP"}
            exp_annotations: {summary: "Connections are closed on n1:8222 (stale_connection) in APP.", runbook: "docs/runbook.md#connectionsclosed"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="LimitNear", instance="n1:8222", reason="max_file", account="APP"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetLimitNear, eval_time: 19m}
      - alertname: NatsfleetLimitNear
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "max_file", account: "APP"}
            exp_annotations: {summary: "A limit is nearly reached on n1:8222 (max_file) in APP.", runbook: "docs/runbook.md#limitnear"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ClockWrong", instance="n1:8222"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetClockWrong, eval_time: 19m}
      - alertname: NatsfleetClockWrong
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "The clock of n1:8222 differs from the cluster's, was stepped or is not set.", runbook: "docs/runbook.md#clockwrong"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="FsyncSlow", instance="n1:8222"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetFsyncSlow, eval_time: 19m}
      - alertname: NatsfleetFsyncSlow
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "Many fsyncs of n1:8222 take more than 250 ms.", runbook: "docs/runbook.md#fsyncslow"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="ReloadRejected", instance="n1:8222"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetReloadRejected, eval_time: 19m}
      - alertname: NatsfleetReloadRejected
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222"}
            exp_annotations: {summary: "n1:8222 has rejected a reload; see the log.", runbook: "docs/runbook.md#reloadrejected"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="LeafnodeDuplicated", instance="n1:8222", account="A", reason="shop"}', values: _x20 1x40}
      - {series: 'natsfleet_problem{kind="LeafnodeDuplicated", instance="n2:8222", account="A", reason="shop"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetLeafnodeDuplicated, eval_time: 19m}
      - alertname: NatsfleetLeafnodeDuplicated
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "A", reason: "shop"}
            exp_annotations: {summary: "Two leafnodes in account A are named shop.", runbook: "docs/runbook.md#leafnodeduplicated"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="SiteMessagesExpiring", instance="n1:8222", account="A", reason="shop"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetSiteMessagesExpiring, eval_time: 19m}
      - alertname: NatsfleetSiteMessagesExpiring
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, account: "A", reason: "shop"}
            exp_annotations: {summary: "Unsent messages at edge site shop are near their max_age.", runbook: "docs/runbook.md#sitemessagesexpiring"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="SiteDiskLow", instance="n1:8222", account="A", reason="shop"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetSiteDiskLow, eval_time: 19m}
      - alertname: NatsfleetSiteDiskLow
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "A", reason: "shop"}
            exp_annotations: {summary: "The disk of edge site shop is nearly full.", runbook: "docs/runbook.md#sitedisklow"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="SiteUnhealthy", instance="n1:8222", account="A", reason="shop"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetSiteUnhealthy, eval_time: 19m}
      - alertname: NatsfleetSiteUnhealthy
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "A", reason: "shop"}
            exp_annotations: {summary: "Edge site shop has problems of its own; see its page in the console.", runbook: "docs/runbook.md#siteunhealthy"}
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="DeclarationNotApplied", instance="n1:8222", account="APP", stream="S"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetDeclarationNotApplied, eval_time: 22m}
      - alertname: NatsfleetDeclarationNotApplied
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: APP, stream: S}
            exp_annotations:
              summary: "Stream APP > S is not as the configuration declares it; see the log."
              runbook: "docs/runbook.md#declarationnotapplied"
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="IssuerUnreachable", instance="n1:8222", reason="https://id.example.com"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetIssuerUnreachable, eval_time: 22m}
      - alertname: NatsfleetIssuerUnreachable
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "https://id.example.com"}
            exp_annotations:
              summary: "n1:8222 cannot get the keys of the issuer https://id.example.com."
              runbook: "docs/runbook.md#issuerunreachable"
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="TierDown", instance="n1:8222", reason="cold"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetTierDown, eval_time: 19m}
      - alertname: NatsfleetTierDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "n1:8222", reason: "cold"}
            exp_annotations:
              summary: "n1:8222 cannot use the tier cold."
              runbook: "docs/runbook.md#tierdown"
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="TierThrottled", instance="n1:8222", reason="cold"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetTierThrottled, eval_time: 19m}
      - alertname: NatsfleetTierThrottled
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "cold"}
            exp_annotations:
              summary: "The tier cold throttles the requests of n1:8222."
              runbook: "docs/runbook.md#tierthrottled"
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="TierSlow", instance="n1:8222", reason="cold"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetTierSlow, eval_time: 19m}
      - alertname: NatsfleetTierSlow
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "cold"}
            exp_annotations:
              summary: "The tier cold is slow to answer n1:8222."
              runbook: "docs/runbook.md#tierslow"
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="TierObjectUnreadable", account="APP", stream="S"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetTierObjectUnreadable, eval_time: 19m}
      - alertname: NatsfleetTierObjectUnreadable
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: critical, account: "APP", stream: "S"}
            exp_annotations:
              summary: "Stream APP > S has a missing or damaged object in its tier."
              runbook: "docs/runbook.md#tierobjectunreadable"
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="TierUploadsBehind", account="APP", stream="S"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetTierUploadsBehind, eval_time: 19m}
      - alertname: NatsfleetTierUploadsBehind
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, account: "APP", stream: "S"}
            exp_annotations:
              summary: "Stream APP > S is behind with its uploads."
              runbook: "docs/runbook.md#tieruploadsbehind"
  - interval: 1m
    input_series:
      - {series: 'natsfleet_problem{kind="GatewayDown", instance="n1:8222", reason="west"}', values: _x20 1x40}
    alert_rule_test:
      - {alertname: NatsfleetGatewayDown, eval_time: 19m}
      - alertname: NatsfleetGatewayDown
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "n1:8222", reason: "west"}
            exp_annotations: {summary: "n1:8222 cannot reach the cluster west.", runbook: "docs/runbook.md#gatewaydown"}
