apiVersion: v2
name: quorate
description: A replicated key/value database with the Redis protocol, behind one address
type: application
version: 0.6.0
appVersion: "0.6.0"
# The pods take their node ids from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
keywords: [database, redis, raft]
