apiVersion: v2
name: mainstay
description: A highly available Mainstay cluster, which runs durable workflows for Temporal's SDKs
type: application
version: 0.3.0
appVersion: 0.3.0
