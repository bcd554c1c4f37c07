#!/bin/sh
# servers.sh DIRECTORY: print `--local`, and say why, if RabbitMQ and Redis cannot be had on this machine.
#
# `make demo` asks before its long installation. Asking conda-forge takes one package in the virtual environment.
set -eu

directory=$1
cache=${XDG_CACHE_HOME:-$HOME/.cache}/heimdall/servers

has() { command -v "$1" > /dev/null; }
downloaded() { ls "$cache/$1"-*/.complete > /dev/null 2>&1; }
has_broker() {
    [ -n "${HEIMDALL_TEST_AMQP_URL:-}" ] || downloaded rabbitmq-server ||
        { has epmd && { has rabbitmq-server || [ -x /usr/lib/rabbitmq/bin/rabbitmq-server ]; }; }
}
has_store() {
    [ -n "${HEIMDALL_TEST_REDIS_URL:-}" ] || downloaded redis-server || has "${HEIMDALL_TEST_REDIS_PROGRAM:-redis-server}"
}

if { has_broker && has_store; } || docker info > /dev/null 2>&1; then
    exit 0
fi

sh deploy/local/venv.sh "$directory" --pinned py-rattler >&2

"$directory/bin/python" - <<'PYTHON'
import asyncio, sys, tempfile
import rattler

async def ask(cache):
    solving = rattler.solve(
        ["conda-forge"], ["rabbitmq-server", "redis-server"], gateway=rattler.Gateway(cache_dir=cache),
        virtual_packages=rattler.VirtualPackage.detect(), channel_relations="disabled",
    )
    await asyncio.wait_for(solving, 120)

try:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as cache:
        asyncio.run(ask(cache))
except Exception as error:
    cause = " ".join(str(error).rpartition("Caused by:")[2].split()) or "no answer"
    print(
        f"RabbitMQ and Redis are not installed, no Docker engine answers, and asking conda-forge failed ({cause}).",
        "The demo will locate in its own process, without a broker.", sep="\n", file=sys.stderr,
    )
    print("--local")
PYTHON
