# Scrapes the nodes of compose.yaml. For another cluster, copy the job and list your own nodes.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [flotilla.rules.yml]

scrape_configs:
  - job_name: flotilla
    static_configs:
      - targets: ["n1:7101", "n2:7101", "n3:7101"]
