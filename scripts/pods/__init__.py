"""The modules of `scripts/test-deploy`.

| module | task |
|---|---|
| `chart`, `settings`, `certificates`, `life`, `splits`, `bucket`, `platforms`, `rollout`, `plain_file` | the parts of the test |
| `cluster` | all pieces together, and the commands of an operator |
| `clients` | clients that write during the test, and check afterwards |
| `node` | runs the pods in the place of a kubelet |
| `containers` | images, and one process in its namespaces |
| `network` | addresses, DNS and services |
| `control_plane` | the real API server, controllers and scheduler |
| `steps` | commands that must fail, and threads |
"""
