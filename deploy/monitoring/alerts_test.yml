# For `promtool test rules`: each alert fires at its fault, and none of a healthy cluster, of which one server is restarted.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: healthy
    interval: 1m
    input_series:
      - {series: 'up{job="tensorhold",instance="a"}', values: '1x60'}
      - {series: 'tensorhold_servers_unreachable{job="tensorhold",instance="a"}', values: '0x60'}
      - {series: 'tensorhold_ready{job="tensorhold",instance="a"}', values: '1x60'}
      - {series: 'tensorhold_shards_leaderless{job="tensorhold",instance="a"}', values: '0x60'}
      - {series: 'tensorhold_catalog_age_seconds{job="tensorhold",instance="a"}', values: '0x60'}
      - {series: 'tensorhold_shards_underreplicated{job="tensorhold",instance="a"}', values: '0x50 8x10'}
      - {series: 'tensorhold_shards_damaged{job="tensorhold",instance="a"}', values: '0x60'}
      - {series: 'tensorhold_shards_differing{job="tensorhold",instance="a"}', values: '0x60'}
      - {series: 'tensorhold_replication_lag_entries{job="tensorhold",instance="a"}', values: '5000 0 5000 0x57'}
      - {series: 'tensorhold_disk_full{job="tensorhold",instance="a"}', values: '0x60'}
      - {series: 'tensorhold_disk_free_bytes{job="tensorhold",instance="a"}', values: '100e9-0.01e9x60'}
      - {series: 'tensorhold_disk_reserve_bytes{job="tensorhold",instance="a"}', values: '1e9x60'}
      - {series: 'tensorhold_shards_flush_failing{job="tensorhold",instance="a"}', values: '0x60'}
      - {series: 'tensorhold_memory_used_bytes{job="tensorhold",instance="a",use="blocks"}', values: '100x60'}
      - {series: 'tensorhold_memory_limit_bytes{job="tensorhold",instance="a",use="blocks"}', values: '100x60'}
      - {series: 'jvm_memory_pool_collection_used_bytes{job="tensorhold",instance="a",pool="PS Old Gen"}', values: '20x60'}
      - {series: 'jvm_memory_max_bytes{job="tensorhold",instance="a",area="heap"}', values: '100x60'}
      - {series: 'tensorhold_errors_total{job="tensorhold",instance="a",reason="INTERNAL"}', values: '3x60'}
      - {series: 'tensorhold_errors_total{job="tensorhold",instance="a",reason="NOT_LEADER"}', values: '0+5x60'}
      - {series: 'tensorhold_stragglers{job="tensorhold",instance="a",model="bert"}', values: '0 1 1 0x57'}
      - {series: 'tensorhold_certificate_expiry_timestamp_seconds{job="tensorhold",instance="a"}', values: '7776000x60'}
      - {series: 'tensorhold_token_expiry_timestamp_seconds{job="tensorhold",instance="a",identity="ci"}', values: '7776000x60'}
      - {series: 'tensorhold_checkpoint_timestamp_seconds{job="node",instance="b",archive="/backups"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 1h, alertname: TensorholdTokenEnds, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdExposed, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdBackupOld, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdServerDown, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdServerUnreachable, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdNotReady, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdShardLeaderless, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdCatalogLeaderless, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdShardUnderreplicated, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdReplicaDamaged, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdReplicasDiffer, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdReplicationLags, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdDiskFull, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdDiskFillsUp, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdFlushFails, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdMemoryExhausted, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdHeapFull, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdInternalErrors, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdStraggler, exp_alerts: []}
      - {eval_time: 1h, alertname: TensorholdCertificateEnds, exp_alerts: []}
  - name: TensorholdServerDown
    interval: 1m
    input_series:
      - {series: 'up{job="tensorhold",instance="a"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdServerDown
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a}
            exp_annotations: {summary: "The server a does not answer."}
  - name: TensorholdClusterDown
    interval: 1m
    input_series:
      - {series: 'up{job="tensorhold",instance="a"}', values: '0x60'}
      - {series: 'up{job="tensorhold",instance="b"}', values: '1x30 0x30'}
    alert_rule_test:
      - {eval_time: 30m, alertname: TensorholdClusterDown, exp_alerts: []}
      - eval_time: 1h
        alertname: TensorholdClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: tensorhold}
            exp_annotations: {summary: "No server of tensorhold answers."}
  - name: TensorholdServerUnreachable
    interval: 1m
    input_series:
      - {series: 'tensorhold_servers_unreachable{job="tensorhold",instance="a"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdServerUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold}
            exp_annotations: {summary: "1 servers of tensorhold can't be reached by the others."}
  - name: TensorholdNotReady
    interval: 1m
    input_series:
      - {series: 'tensorhold_ready{job="tensorhold",instance="a"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a}
            exp_annotations: {summary: "The server a runs, but can't be used."}
  - name: TensorholdShardLeaderless
    interval: 1m
    input_series:
      - {series: 'tensorhold_shards_leaderless{job="tensorhold",instance="a"}', values: '2x60'}
      - {series: 'tensorhold_shards_leaderless{job="tensorhold",instance="b"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdShardLeaderless
        exp_alerts:
          - exp_labels: {severity: critical, job: tensorhold}
            exp_annotations: {summary: "2 shards of tensorhold have no leader: their models can't be used."}
  - name: TensorholdCatalogLeaderless
    interval: 1m
    input_series:
      - {series: 'tensorhold_catalog_age_seconds{job="tensorhold",instance="a"}', values: '0+60x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdCatalogLeaderless
        exp_alerts:
          - exp_labels: {severity: critical, job: tensorhold}
            exp_annotations: {summary: "The catalog of tensorhold has no leader: no sessions, new models or versions."}
  - name: TensorholdShardUnderreplicated
    interval: 1m
    input_series:
      - {series: 'tensorhold_shards_underreplicated{job="tensorhold",instance="a"}', values: '3x60'}
      - {series: 'tensorhold_shards_underreplicated{job="tensorhold",instance="b"}', values: '2x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdShardUnderreplicated
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold}
            exp_annotations: {summary: "5 shards of tensorhold have fewer replicas than they should."}
  - name: TensorholdReplicaDamaged
    interval: 1m
    input_series:
      - {series: 'tensorhold_shards_damaged{job="tensorhold",instance="a"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdReplicaDamaged
        exp_alerts:
          - exp_labels: {severity: critical, job: tensorhold, instance: a}
            exp_annotations: {summary: "1 replicas on a are damaged and not repaired yet."}
  - name: TensorholdReplicasDiffer
    interval: 1m
    input_series:
      - {series: 'tensorhold_shards_differing{job="tensorhold",instance="a"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdReplicasDiffer
        exp_alerts:
          - exp_labels: {severity: critical, job: tensorhold, instance: a}
            exp_annotations: {summary: "The replicas of 1 shards led by a differ."}
  - name: TensorholdReplicationLags
    interval: 1m
    input_series:
      - {series: 'tensorhold_replication_lag_entries{job="tensorhold",instance="a"}', values: '5000x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdReplicationLags
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a}
            exp_annotations: {summary: "A follower of a is 5000 log entries behind."}
  - name: TensorholdDiskFull
    interval: 1m
    input_series:
      - {series: 'tensorhold_disk_full{job="tensorhold",instance="a"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: tensorhold, instance: a}
            exp_annotations: {summary: "The disk of a is full: writes are refused if a majority needs it."}
  - name: TensorholdDiskFillsUp
    interval: 1m
    input_series:
      - {series: 'tensorhold_disk_free_bytes{job="tensorhold",instance="a"}', values: '100e9-1e9x60'}
      - {series: 'tensorhold_disk_reserve_bytes{job="tensorhold",instance="a"}', values: '1e9x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a}
            exp_annotations: {summary: "The disk of a is full in 4 hours if it goes on like this."}
  - name: TensorholdFlushFails
    interval: 1m
    input_series:
      - {series: 'tensorhold_shards_flush_failing{job="tensorhold",instance="a"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdFlushFails
        exp_alerts:
          - exp_labels: {severity: critical, job: tensorhold, instance: a}
            exp_annotations: {summary: "1 shards on a can't be flushed to disk."}
  - name: TensorholdMemoryExhausted
    interval: 1m
    input_series:
      - {series: 'tensorhold_memory_used_bytes{job="tensorhold",instance="a",use="responses"}', values: '95x60'}
      - {series: 'tensorhold_memory_limit_bytes{job="tensorhold",instance="a",use="responses"}', values: '100x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdMemoryExhausted
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a, use: responses}
            exp_annotations: {summary: "Memory for responses on a is 95% of its limit."}
  - name: TensorholdHeapFull
    interval: 1m
    input_series:
      - {series: 'jvm_memory_pool_collection_used_bytes{job="tensorhold",instance="a",pool="PS Old Gen"}', values: '65x60'}
      - {series: 'jvm_memory_max_bytes{job="tensorhold",instance="a",area="heap"}', values: '100x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdHeapFull
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a}
            exp_annotations: {summary: "The Java heap of a is nearly full."}
  - name: TensorholdInternalErrors
    interval: 1m
    input_series:
      - {series: 'tensorhold_errors_total{job="tensorhold",instance="a",reason="INTERNAL"}', values: '0x50 1x10'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdInternalErrors
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a, reason: INTERNAL}
            exp_annotations: {summary: "Requests to a fail with INTERNAL."}
  - name: TensorholdStraggler
    interval: 1m
    input_series:
      - {series: 'tensorhold_stragglers{job="tensorhold",instance="a",model="bert"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdStraggler
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, model: bert}
            exp_annotations: {summary: "Workers of model bert wait for 1 others."}
  - name: TensorholdCertificateEnds
    interval: 1m
    input_series:
      - {series: 'tensorhold_certificate_expiry_timestamp_seconds{job="tensorhold",instance="a"}', values: '608400x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a}
            exp_annotations: {summary: "The certificate of a ends in 7d 0h 0m 0s."}
  - name: TensorholdTokenEnds
    interval: 1m
    input_series:
      - {series: 'tensorhold_token_expiry_timestamp_seconds{job="tensorhold",instance="a",identity="ci"}', values: '608400x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdTokenEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, identity: ci}
            exp_annotations: {summary: "The last token of ci ends in 7d 0h 0m 0s."}
  - name: TensorholdExposed
    interval: 1m
    input_series:
      - {series: 'tensorhold_exposed{job="tensorhold",instance="a"}', values: '1x60'}
      - {series: 'tensorhold_exposed{job="tensorhold",instance="b"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 1h
        alertname: TensorholdExposed
        exp_alerts:
          - exp_labels: {severity: warning, job: tensorhold, instance: a}
            exp_annotations: {summary: "a listens beyond its host without access control or TLS."}
  - name: TensorholdBackupOld
    interval: 1h
    input_series:
      - {series: 'tensorhold_checkpoint_timestamp_seconds{job="node",instance="b",archive="/backups"}', values: '0x60'}
      - {series: 'tensorhold_checkpoint_timestamp_seconds{job="node",instance="c",archive="/backups"}', values: '0+3600x60'}
    alert_rule_test:
      - eval_time: 48h
        alertname: TensorholdBackupOld
        exp_alerts:
          - exp_labels: {severity: critical, instance: b, archive: /backups}
            exp_annotations: {summary: "The last checkpoint of b in /backups is 2d 0h 0m 0s old."}
