apiVersion: v2
name: streamit
description: A distributed commit log for Kafka and gRPC clients
version: 0.7.0
kubeVersion: ">=1.27.0-0"
