"""The parts of `test_two_teams.py`, in the order in which it uses them.

| module | job |
|---|---|
| `canaries` | makes secrets, and finds them in bytes |
| `outside` | an HTTP server that stands for webhooks and external endpoints |
| `cluster` | three secured nodes, two namespaces, and their callers |
| `planting` | gives the team `billing` one of everything, with a secret in each |
| `calls` | makes requests from the descriptors, and aims them at `billing` |
| `grpc_api`, `web` | send them over gRPC and HTTP, and fetch the pages of the web interface |
| `credential_fields` | finds the fields of responses that can carry a credential |
| `state` | a snapshot of what `billing` has |
| `tasks` | fresh tasks of `billing`, for requests that use a task up |
| `survey` | makes all calls with all callers, and keeps the responses |
"""
