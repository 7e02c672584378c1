# The rules assume that node, account and stream names are unique among the scraped servers.
# `runbook` is a path in the natsfleet repository.
# increase() misses what a process has counted before its first scrape. The rules for single events therefore also
# fire for any count of a process that has started within their range.
groups:
  - name: natsfleet
    rules:
      - alert: NatsfleetNodeDown
        expr: up{job="natsfleet"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          runbook: docs/runbook.md#nodedown
      - alert: NatsfleetNodeMissing
        expr: min by (node) (natsfleet_jetstream_node_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Other nodes cannot reach {{ $labels.node }}."
          runbook: docs/runbook.md#nodemissing
      - alert: NatsfleetRouteDown
        expr: natsfleet_routes_unreachable > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot connect a configured route."
          runbook: docs/runbook.md#routedown
      - alert: NatsfleetNodeUnhealthy
        expr: natsfleet_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unhealthy; /healthz has the reason."
          runbook: docs/runbook.md#nodeunhealthy
      - alert: NatsfleetRoleRestarted
        expr: |
          changes(natsfleet_process_start_time_seconds[15m])
          > on (instance) group_left changes(natsfleet_process_start_time_seconds{role="supervisor"}[15m])
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.role }} process of {{ $labels.instance }} restarted; see the log."
          runbook: docs/runbook.md#rolerestarted
      - alert: NatsfleetInternalError
        expr: |
          increase(natsfleet_internal_errors_total[15m]) > 0
          or natsfleet_internal_errors_total > 0
          and on (instance) time() - natsfleet_process_start_time_seconds{role="supervisor"} < 900
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.role }} process of {{ $labels.instance }} had an internal error; the log has the traceback."
          runbook: docs/runbook.md#internalerror
      - alert: NatsfleetLongSteps
        expr: increase(natsfleet_long_step_seconds_total[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.thread }} thread in the {{ $labels.role }} process of {{ $labels.instance }} ran long steps; see the log."
          runbook: docs/runbook.md#longsteps
      - alert: NatsfleetMetaQuorumLost
        expr: natsfleet_jetstream_meta_quorum == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no meta leader; see /why/quorum."
          runbook: docs/runbook.md#metaquorumlost
      - alert: NatsfleetStreamQuorumLost
        expr: min by (account, stream) (natsfleet_stream_quorum) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Stream {{ $labels.account }} > {{ $labels.stream }} has no quorum from at least one node; see /why/quorum."
          runbook: docs/runbook.md#streamquorumlost
      - alert: NatsfleetStreamUnderReplicated
        expr: max by (account, stream) (natsfleet_stream_replicas_missing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Stream {{ $labels.account }} > {{ $labels.stream }} has fewer current replicas than configured."
          runbook: docs/runbook.md#streamunderreplicated
      - alert: NatsfleetStreamMoveBlocked
        expr: max by (account, stream) (natsfleet_stream_move_blocked) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The move of stream {{ $labels.account }} > {{ $labels.stream }} waits for a server."
          runbook: docs/runbook.md#streammoveblocked
      - alert: NatsfleetReplicaLagging
        expr: max by (account, stream, replica) (natsfleet_stream_replica_lag_entries) > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.replica }} is far behind in stream {{ $labels.account }} > {{ $labels.stream }}."
          runbook: docs/runbook.md#replicalagging
      - alert: NatsfleetFrequentElections
        expr: increase(natsfleet_jetstream_elections_total[10m]) > 3 * (natsfleet_jetstream_streams + 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps winning elections; check the network and disks of its peers."
          runbook: docs/runbook.md#frequentelections
      - alert: NatsfleetQuorumRecovered
        expr: |
          increase(natsfleet_jetstream_recoveries_total[1h]) > 0
          or natsfleet_jetstream_recoveries_total > 0
          and on (instance) time() - natsfleet_process_start_time_seconds{role="jetstream"} < 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} recovered a group after a lost quorum; its newest messages may be lost."
          runbook: docs/runbook.md#quorumrecovered
      - alert: NatsfleetMessagesLost
        expr: |
          increase(natsfleet_jetstream_lost_messages_total[1h]) > 0
          or natsfleet_jetstream_lost_messages_total > 0
          and on (instance) time() - natsfleet_process_start_time_seconds{role="jetstream"} < 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a stream that lost messages to damaged files; see lost in its stream info."
          runbook: docs/runbook.md#messageslost
      - alert: NatsfleetReplicaDamaged
        expr: natsfleet_jetstream_damaged_replicas > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has messages that it can neither read nor repair; check its disk and its peers."
          runbook: docs/runbook.md#replicadamaged
      - alert: NatsfleetMessagesRepaired
        expr: |
          increase(natsfleet_jetstream_repaired_messages_total[1h]) > 0
          or natsfleet_jetstream_repaired_messages_total > 0
          and on (instance) time() - natsfleet_process_start_time_seconds{role="jetstream"} < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} repaired damaged messages; check its disk."
          runbook: docs/runbook.md#messagesrepaired
      - alert: NatsfleetReplicaQuarantined
        expr: natsfleet_jetstream_quarantined_replicas > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has files in quarantine; inspect them with natsfleet store."
          runbook: docs/runbook.md#replicaquarantined
      - alert: NatsfleetDiskFull
        expr: natsfleet_jetstream_storage_failing == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, failing, slow or hung."
          runbook: docs/runbook.md#diskfull
      - alert: NatsfleetDiskLow
        expr: natsfleet_jetstream_disk_free_bytes / natsfleet_jetstream_disk_bytes < 0.1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has less than 10 % free."
          runbook: docs/runbook.md#disklow
      - alert: NatsfleetWalLarge
        expr: natsfleet_jetstream_wal_bytes > 2 * 2^30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The WAL of {{ $labels.instance }} is above 2 GiB; checkpoints are failing or too slow."
          runbook: docs/runbook.md#wallarge
      - alert: NatsfleetSourceSilent
        expr: min by (account, stream, origin, api) (natsfleet_stream_source_up) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Stream {{ $labels.account }} > {{ $labels.stream }} receives no messages or heartbeats from its origin {{ $labels.origin }}."
          runbook: docs/runbook.md#sourcesilent
      - alert: NatsfleetLeafnodeMissing
        expr: |
          count by (account, remote) (last_over_time(natsfleet_leafnode_connected[1d]))
          unless on (account, remote) natsfleet_leafnode_connected unless on (remote) natsfleet_leafnode_revoked
          or on (remote) (count by (remote) (natsfleet_leafnode_expected) unless on (remote) natsfleet_leafnode_connected)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Leafnode {{ $labels.remote }} is not connected."
          runbook: docs/runbook.md#leafnodemissing
      - alert: NatsfleetHubUnreachable
        expr: natsfleet_leafnode_remotes_connected < natsfleet_leafnode_remotes
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is disconnected from its hub."
          runbook: docs/runbook.md#hubunreachable
      - alert: NatsfleetDomainSplit
        expr: natsfleet_jetstream_domain_split == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs a second JetStream in its domain."
          runbook: docs/runbook.md#domainsplit
      - alert: NatsfleetCertificateRejected
        expr: natsfleet_certificate_rejected == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has rejected changed certificate files."
          runbook: docs/runbook.md#certificaterejected
      - alert: NatsfleetCredentialExpiring
        expr: min by (kind, name) (natsfleet_expiry_warning_time_seconds) < time()
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.name }} expires soon."
          runbook: docs/runbook.md#credentialexpiring
      - alert: NatsfleetDiskFillingUp
        expr: |
          predict_linear(natsfleet_jetstream_disk_free_bytes[1h], 4 * 3600) < 0
          and natsfleet_jetstream_disk_free_bytes offset 15m
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "At its present rate, the disk of {{ $labels.instance }} is full within four hours."
          runbook: docs/runbook.md#diskfillingup
      - alert: NatsfleetBackupOverdue
        expr: max by (account) (natsfleet_backup_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of account {{ $labels.account }} is overdue."
          runbook: docs/runbook.md#backupoverdue
      - alert: NatsfleetDeadLettersStuck
        expr: max by (account, stream) (natsfleet_stream_dead_letters_stuck) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Stream {{ $labels.account }} > {{ $labels.stream }} has dead letters that their stream does not store."
          runbook: docs/runbook.md#deadlettersstuck
      - alert: NatsfleetLoginsFailing
        expr: increase(natsfleet_login_failures_total[5m]) >= 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing logins."
          runbook: docs/runbook.md#loginsfailing
      - alert: NatsfleetMixedVersions
        expr: count by (cluster) (count by (cluster, version) (natsfleet_server_info{cluster!=""})) > 1
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "The nodes of cluster {{ $labels.cluster }} run different versions."
          runbook: docs/runbook.md#mixedversions
      - alert: NatsfleetUpgradeNotFinalized
        expr: natsfleet_jetstream_upgrade_unfinalized == 1
        for: 7d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has kept an earlier stored format for a week."
          runbook: docs/runbook.md#upgradenotfinalized
      # The nodes decide on these problems themselves, as they do for the console.
      - alert: NatsfleetPublishesRefused
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="PublishesRefused"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Publishes are refused on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#publishesrefused
      - alert: NatsfleetConsumerLostMessages
        expr: max by (account, stream, consumer) (natsfleet_problem{kind="ConsumerLostMessages"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.account }} > {{ $labels.stream }}{{ with $labels.consumer }} > {{ . }}{{ end }} has lost messages to retention."
          runbook: docs/runbook.md#consumerlostmessages
      - alert: NatsfleetConnectionsRefused
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="ConnectionsRefused"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Connections are refused on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#connectionsrefused
      - alert: NatsfleetConsumerStalled
        expr: max by (account, stream, consumer) (natsfleet_problem{kind="ConsumerStalled"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.account }} > {{ $labels.stream }} > {{ $labels.consumer }} is stalled; see /why/stall."
          runbook: docs/runbook.md#consumerstalled
      - alert: NatsfleetConsumerNearRetention
        expr: max by (account, stream, consumer) (natsfleet_problem{kind="ConsumerNearRetention"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.account }} > {{ $labels.stream }} > {{ $labels.consumer }} is about to lose messages to retention."
          runbook: docs/runbook.md#consumernearretention
      - alert: NatsfleetConsumerBehind
        expr: max by (account, stream, consumer) (natsfleet_problem{kind="ConsumerBehind"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.account }} > {{ $labels.stream }} > {{ $labels.consumer }} is behind; see /why/stall."
          runbook: docs/runbook.md#consumerbehind
      - alert: NatsfleetConsumerRedelivering
        expr: max by (account, stream, consumer) (natsfleet_problem{kind="ConsumerRedelivering"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.account }} > {{ $labels.stream }} > {{ $labels.consumer }} keeps redelivering its messages."
          runbook: docs/runbook.md#consumerredelivering
      - alert: NatsfleetMessagesGivenUp
        expr: max by (account, stream, consumer) (natsfleet_problem{kind="MessagesGivenUp"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.account }} > {{ $labels.stream }} > {{ $labels.consumer }} has given up messages at max_deliver."
          runbook: docs/runbook.md#messagesgivenup
      - alert: NatsfleetSlowConsumers
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="SlowConsumers"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Subscribers are too slow on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#slowconsumers
      - alert: NatsfleetMessagesDropped
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="MessagesDropped"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages are dropped on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#messagesdropped
      - alert: NatsfleetMessagesRejected
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="MessagesRejected"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages are rejected on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#messagesrejected
      - alert: NatsfleetJetStreamUnavailable
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="JetStreamUnavailable"}) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "JetStream does not serve requests on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#jetstreamunavailable
      - alert: NatsfleetRequestsRefused
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="RequestsRefused"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "JetStream requests are refused on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#requestsrefused
      - alert: NatsfleetSubscriptionsRefused
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="SubscriptionsRefused"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Subscriptions are refused on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#subscriptionsrefused
      - alert: NatsfleetNoResponders
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="NoResponders"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Nobody answers requests on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#noresponders
      - alert: NatsfleetConnectionsClosed
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="ConnectionsClosed"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Connections are closed on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#connectionsclosed
      - alert: NatsfleetLimitNear
        expr: max by (instance, reason, account, stream) (natsfleet_problem{kind="LimitNear"}) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "A limit is nearly reached on {{ $labels.instance }} ({{ $labels.reason }}){{ with $labels.account }} in {{ . }}{{ end }}{{ with $labels.stream }} > {{ . }}{{ end }}."
          runbook: docs/runbook.md#limitnear
      - alert: NatsfleetClockWrong
        expr: max by (instance) (natsfleet_problem{kind="ClockWrong"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster's, was stepped or is not set."
          runbook: docs/runbook.md#clockwrong
      - alert: NatsfleetFsyncSlow
        expr: max by (instance) (natsfleet_problem{kind="FsyncSlow"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Many fsyncs of {{ $labels.instance }} take more than 250 ms."
          runbook: docs/runbook.md#fsyncslow
      - alert: NatsfleetReloadRejected
        expr: max by (instance) (natsfleet_problem{kind="ReloadRejected"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has rejected a reload; see the log."
          runbook: docs/runbook.md#reloadrejected
      - alert: NatsfleetLeafnodeDuplicated
        expr: max by (account, reason) (natsfleet_problem{kind="LeafnodeDuplicated"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Two leafnodes in account {{ $labels.account }} are named {{ $labels.reason }}."
          runbook: docs/runbook.md#leafnodeduplicated
      - alert: NatsfleetSiteMessagesExpiring
        expr: max by (account, reason) (natsfleet_problem{kind="SiteMessagesExpiring"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Unsent messages at edge site {{ $labels.reason }} are near their max_age."
          runbook: docs/runbook.md#sitemessagesexpiring
      - alert: NatsfleetSiteDiskLow
        expr: max by (account, reason) (natsfleet_problem{kind="SiteDiskLow"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of edge site {{ $labels.reason }} is nearly full."
          runbook: docs/runbook.md#sitedisklow
      - alert: NatsfleetSiteUnhealthy
        expr: max by (account, reason) (natsfleet_problem{kind="SiteUnhealthy"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Edge site {{ $labels.reason }} has problems of its own; see its page in the console."
          runbook: docs/runbook.md#siteunhealthy
      - alert: NatsfleetDeclarationNotApplied
        expr: max by (account, stream) (natsfleet_problem{kind="DeclarationNotApplied"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Stream {{ $labels.account }} > {{ $labels.stream }} is not as the configuration declares it; see the log."
          runbook: docs/runbook.md#declarationnotapplied
      - alert: NatsfleetIssuerUnreachable
        expr: max by (instance, reason) (natsfleet_problem{kind="IssuerUnreachable"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot get the keys of the issuer {{ $labels.reason }}."
          runbook: docs/runbook.md#issuerunreachable
      - alert: NatsfleetTierDown
        expr: max by (instance, reason) (natsfleet_problem{kind="TierDown"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the tier {{ $labels.reason }}."
          runbook: docs/runbook.md#tierdown
      - alert: NatsfleetTierThrottled
        expr: max by (instance, reason) (natsfleet_problem{kind="TierThrottled"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The tier {{ $labels.reason }} throttles the requests of {{ $labels.instance }}."
          runbook: docs/runbook.md#tierthrottled
      - alert: NatsfleetTierSlow
        expr: max by (instance, reason) (natsfleet_problem{kind="TierSlow"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The tier {{ $labels.reason }} is slow to answer {{ $labels.instance }}."
          runbook: docs/runbook.md#tierslow
      - alert: NatsfleetTierObjectUnreadable
        expr: max by (account, stream) (natsfleet_problem{kind="TierObjectUnreadable"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Stream {{ $labels.account }} > {{ $labels.stream }} has a missing or damaged object in its tier."
          runbook: docs/runbook.md#tierobjectunreadable
      - alert: NatsfleetTierUploadsBehind
        expr: max by (account, stream) (natsfleet_problem{kind="TierUploadsBehind"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Stream {{ $labels.account }} > {{ $labels.stream }} is behind with its uploads."
          runbook: docs/runbook.md#tieruploadsbehind
      - alert: NatsfleetGatewayDown
        expr: max by (instance, reason) (natsfleet_problem{kind="GatewayDown"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the cluster {{ $labels.reason }}."
          runbook: docs/runbook.md#gatewaydown
