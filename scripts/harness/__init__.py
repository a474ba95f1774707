"""Starts servers for the scripts, talks to them, and ends them again. A module uses only those above it.

| module | task |
|---|---|
| `steps` | failures, waits and commands |
| `script` | the binaries under test, and the command line that all scripts share |
| `builds` | binaries of other commits |
| `processes` | processes, and the `Scope` that ends them and deletes their files |
| `client` | a small client for the Redis protocol |
| `servers` | a process with a port, and what all clusters have in common |
| `quorate` | Quorate's servers, proxies and supervisors |
| `others` | Redis, its Sentinel and its Cluster, etcd, and an S3 server |
| `load` | `quorate-bench`, Redis's own tools, and a client that writes in the background |
| `control_groups` | limits for memory and processor time |
| `delay`, `network` | delays, and machines from network namespaces |
"""
