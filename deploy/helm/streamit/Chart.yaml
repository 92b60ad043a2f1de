apiVersion: v2
name: streamit
description: A distributed commit log for Kafka and gRPC clients
version: 0.6.0
kubeVersion: ">=1.27.0-0"
