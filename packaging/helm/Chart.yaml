apiVersion: v2
name: ringlog
description: A cluster of Ringlog, a broker for the Kafka protocol
type: application
# packaging/release replaces both by the version in Cargo.toml.
version: 0.0.0
appVersion: latest
# Since this version, a pod has its number as a label.
kubeVersion: ">=1.28.0-0"
keywords: [kafka, broker, streaming]
