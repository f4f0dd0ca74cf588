apiVersion: v2
name: flotilla
description: A fault-tolerant, sharded key/value store with Redis, S3, Kafka and etcd endpoints
version: 0.1.6
appVersion: 0.1.6
# Pods are numbered from 1.
kubeVersion: ">=1.31.0-0"
