# Prometheus scrapes the servers of a cluster: metrics.listen of each. The job's name is the cluster's in the dashboard.
# It must contain "tensorhold": that is how the alerts know the servers that do not answer.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: tensorhold
    static_configs:
      - targets: ["host1:7072", "host2:7072", "host3:7072"]
