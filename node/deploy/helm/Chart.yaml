apiVersion: v2
name: imprint
description: A replicated message log for gRPC and Kafka clients
type: application
version: 0.1.10
appVersion: 0.1.10
# Pods are numbered from 1, and a label tells each its number.
kubeVersion: ">=1.28.0-0"
