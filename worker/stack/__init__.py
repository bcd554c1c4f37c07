"""Private RabbitMQ and Redis servers for the demo, the tests and the benchmarks.

| module | contents |
|---|---|
| `source` | choice of a server's source: environment, installed binary, container, package |
| `broker`, `store` | `rabbitmq()` and `redis()`, the two context managers |
| `server` | operations of both servers: start, stop, kill, pause, resume |
| `process`, `ports` | child processes that end with their parent; reserved ports |
| `apt`, `containers` | the two ways to get a server that is not installed |
| `service` | a program of this project, such as the worker, as a child process |
| `stack`, `run` | everything together; `make run` |
| `prometheus` | a private Prometheus, for tests of alerts and dashboards |
| `audit`, `locks`, `unsafe_code` | `make audit`: dependencies and code |
| `image` | `make image`: builds deploy/Dockerfile without a container engine |
| `debian`, `matrix` | file systems of Debian releases; `make matrix` runs everything in them |

`HEIMDALL_TEST_AMQP_URL` and `HEIMDALL_TEST_REDIS_URL` select servers that are already running. They are deliberately
not the worker's own settings, so that tests never reach a production broker whose address happens to be set in the
shell. `HEIMDALL_TEST_REDIS_PROGRAM` selects another server program than `redis-server`, such as `valkey-server`.
"""

from worker.stack.broker import BrokerServer, rabbitmq
from worker.stack.errors import LocalStackError, MissingProgram, NotControllable, StartFailed
from worker.stack.service import ServiceProcess
from worker.stack.stack import Stack
from worker.stack.store import RedisServer, redis

__all__ = [
    "BrokerServer",
    "LocalStackError",
    "MissingProgram",
    "NotControllable",
    "RedisServer",
    "ServiceProcess",
    "Stack",
    "StartFailed",
    "rabbitmq",
    "redis",
]
