"""Private RabbitMQ and Redis servers on loopback, for `heimdall up`, the demo, the tests and the benchmarks.

| module | contents |
|---|---|
| `broker`, `rabbit_node`, `store` | `rabbitmq()` and `redis()`, the two context managers |
| `source`, `containers`, `conda` | where a server comes from: installed programs, Docker or conda-forge |
| `server` | operations of both servers: start, stop, kill, pause, resume |
| `process`, `ports` | child processes that end with their parent; reserved ports |
| `service` | a program of this project, such as the worker, as a child process |
| `stack` | both servers with a registry |
| `installation` | everything that `heimdall up` runs, with persistent data |
| `up_state` | the file through which other commands find the servers of `heimdall up` |
| `kept` | the format of the persistent data, and recovery after upgrades and power cuts |

`HEIMDALL_TEST_AMQP_URL` and `HEIMDALL_TEST_REDIS_URL` select servers that are already running, unless the caller
names a source. They are deliberately not the worker's own settings, so that tests never reach a production
broker whose address happens to be set in the shell.
`HEIMDALL_TEST_SERVERS` forces a source: `installed`, `containers` or `conda-forge`.
`HEIMDALL_TEST_REDIS_PROGRAM` selects an installed program other than `redis-server`, such as `valkey-server`.
"""
