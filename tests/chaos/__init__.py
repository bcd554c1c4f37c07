"""Chaos tests, which break each part of the system under load and account for every confirmed job.

| module | content |
|---|---|
| `oracle` | pure functions that decide what happened to each job |
| `scenarios` | the faults, and the checks that apply besides "no job is lost" |
| `world`, `workers`, `site` | a scenario's environment, its supervised workers, and the shared servers and model |
| `load`, `recorder`, `journal`, `jobs` | the load generator process, its recorder, its log files and its jobs |
| `gathering` | waits for the outcome of every job |
| `injection`, `injected` | faults injected into a worker process at startup |
| `proxy`, `passages`, `frames` | a proxy that simulates network faults, URLs that use it, and an AMQP frame parser |
| `broker_side` | broker operations for setup and inspection |
| `cluster` | a cluster of three brokers |
| `run`, `report`, `publish` | the scenario runner, its report, and the report's documentation page |
"""
