# Alerts for Prometheus. What to do at each: docs/operations.md, "Incidents". Tested by alerts_test.yml.
groups:
  - name: tensorhold
    rules:
      - alert: TensorholdServerDown
        expr: up{job=~".*tensorhold.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "The server {{ $labels.instance }} does not answer."}
      - alert: TensorholdClusterDown
        expr: max by (job) (up{job=~".*tensorhold.*"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "No server of {{ $labels.job }} answers."}
      - alert: TensorholdServerUnreachable
        expr: max by (job) (tensorhold_servers_unreachable) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} servers of {{ $labels.job }} can't be reached by the others."}
      - alert: TensorholdNotReady
        expr: tensorhold_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "The server {{ $labels.instance }} runs, but can't be used."}
      - alert: TensorholdShardLeaderless
        expr: max by (job) (tensorhold_shards_leaderless) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} shards of {{ $labels.job }} have no leader: their models can't be used."}
      - alert: TensorholdCatalogLeaderless
        expr: max by (job) (tensorhold_catalog_age_seconds) > 30
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The catalog of {{ $labels.job }} has no leader: no sessions, new models or versions."}
      - alert: TensorholdShardUnderreplicated
        expr: sum by (job) (tensorhold_shards_underreplicated) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $value }} shards of {{ $labels.job }} have fewer replicas than they should."}
      - alert: TensorholdReplicaDamaged
        expr: tensorhold_shards_damaged > 0
        for: 15m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} replicas on {{ $labels.instance }} are damaged and not repaired yet."}
      - alert: TensorholdReplicasDiffer
        expr: tensorhold_shards_differing > 0
        labels: {severity: critical}
        annotations: {summary: "The replicas of {{ $value }} shards led by {{ $labels.instance }} differ."}
      - alert: TensorholdReplicationLags
        expr: min_over_time(tensorhold_replication_lag_entries[10m]) > 1000
        labels: {severity: warning}
        annotations: {summary: "A follower of {{ $labels.instance }} is {{ $value }} log entries behind."}
      - alert: TensorholdDiskFull
        expr: tensorhold_disk_full == 1
        labels: {severity: critical}
        annotations: {summary: "The disk of {{ $labels.instance }} is full: writes are refused if a majority needs it."}
      - alert: TensorholdDiskFillsUp
        expr: predict_linear(tensorhold_disk_free_bytes[1h], 4 * 3600) < tensorhold_disk_reserve_bytes
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "The disk of {{ $labels.instance }} is full in 4 hours if it goes on like this."}
      - alert: TensorholdFlushFails
        expr: tensorhold_shards_flush_failing > 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $value }} shards on {{ $labels.instance }} can't be flushed to disk."}
      - alert: TensorholdMemoryExhausted
        expr: tensorhold_memory_used_bytes{use!="blocks"} / tensorhold_memory_limit_bytes > 0.9
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Memory for {{ $labels.use }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} of its limit."}
      - alert: TensorholdHeapFull
        expr: jvm_memory_pool_collection_used_bytes{job=~".*tensorhold.*",pool=~".*Old Gen"} / ignoring(pool, area) jvm_memory_max_bytes{area="heap"} > 0.6
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "The Java heap of {{ $labels.instance }} is nearly full."}
      - alert: TensorholdInternalErrors
        expr: sum by (job, instance, reason) (increase(tensorhold_errors_total{reason=~"INTERNAL|CHECKSUM"}[10m])) > 0
        labels: {severity: warning}
        annotations: {summary: "Requests to {{ $labels.instance }} fail with {{ $labels.reason }}."}
      - alert: TensorholdStraggler
        expr: max by (job, model) (tensorhold_stragglers) > 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "Workers of model {{ $labels.model }} wait for {{ $value }} others."}
      - alert: TensorholdCertificateEnds
        expr: tensorhold_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."}
      - alert: TensorholdTokenEnds
        expr: min by (job, identity) (tensorhold_token_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations: {summary: "The last token of {{ $labels.identity }} ends in {{ $value | humanizeDuration }}."}
      - alert: TensorholdExposed
        expr: tensorhold_exposed == 1
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} listens beyond its host without access control or TLS."}
      - alert: TensorholdBackupOld
        expr: time() - max by (instance, archive, file) (tensorhold_checkpoint_timestamp_seconds) > 36 * 3600
        labels: {severity: critical}
        annotations: {summary: "The last checkpoint of {{ $labels.instance }} in {{ $labels.archive }} is {{ $value | humanizeDuration }} old."}
