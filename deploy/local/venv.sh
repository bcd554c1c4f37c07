#!/bin/sh
# venv.sh DIRECTORY PIP-ARGUMENTS…: make sure the virtual environment exists, then `pip install` into it.
# venv.sh DIRECTORY --pinned PACKAGE: the same, but install only that package, as requirements/dev.lock pins it.
set -eu

directory=$1
shift

say() { printf '%s\n' "$*" >&2; }

# Run a command and show what it printed only if it failed.
quietly() {
    if ! output=$(DEBIAN_FRONTEND=noninteractive "$@" 2>&1); then
        say "error: $* failed" "$output"
        exit 1
    fi
}

# The locks need exactly this version: ONNX Runtime has no wheels for a later one.
version=$(cat .python-version)

suits() { command -v "$1" > /dev/null && "$1" --version 2> /dev/null | grep -q "^Python $version\\."; }

find_python() {
    for candidate in ${PYTHON:-} "python$version" python3; do
        if suits "$candidate"; then
            echo "$candidate"
            return
        fi
    done
    fetch_python && return
    say "error: no Python $version on PATH, and none could be downloaded;" \
        "install it (for example: uv python install $version), or name it: make venv PYTHON=/path/to/python$version"
    exit 1
}

# Print the path of a Python of any version that can run the download.
find_other_python() {
    probe='import sys, heimdall_apps.stack.conda; print(sys.executable)'
    for candidate in ${PYTHON:-} python3.15 python3 python; do
        # Outside the project, because pyenv's `python3` refuses to run where .python-version names a missing version.
        (export PYTHONPATH="$PWD" && cd / && "$candidate" -c "$probe" 2> /dev/null) && return
    done
    return 1
}

# Download Python from conda-forge unless it is in the cache, and print its path. That takes py-rattler, in an
# environment of its own.
fetch_python() (
    other=$(find_other_python) || exit
    directory=$directory/download
    trap 'rm -rf "$directory"' EXIT
    provide_ensurepip "$other"
    quietly "$other" -m venv --clear "$directory"
    install_pinned py-rattler >&2 || exit
    PYTHONPATH=$PWD "$directory/bin/python" - "$version" <<'PYTHON'
import sys
from heimdall_apps.stack import conda, errors

try:
    print(conda.programs("python", sys.argv[1]) / "python3")
except errors.MissingProgram as error:
    sys.exit(str(error))
PYTHON
)

# Debian ships ensurepip in a separate package.
provide_ensurepip() {
    if "$1" -c 'import ensurepip, venv' 2> /dev/null; then
        return
    fi
    package=$("$1" -c 'import sys; print("python%d.%d-venv" % sys.version_info[:2])')
    if [ "$(id -u)" != 0 ] || ! command -v apt-get > /dev/null; then
        say "error: $1 cannot make virtual environments (no ensurepip); install it: sudo apt-get install $package"
        exit 1
    fi
    say "$package is missing: installing it with apt-get"
    quietly apt-get -o DPkg::Lock::Timeout=300 update
    quietly apt-get -o DPkg::Lock::Timeout=300 install -y --no-install-recommends "$package"
}

# Install a complete lock with uv, in seconds; pip needs minutes. uv does not read pip's configuration, so it gets the
# index from there.
install_lock() {
    install_pinned uv || return
    index=$("$directory/bin/python" -m pip config list | sed -n "s/^[^ ]*\.index-url='\(.*\)'\$/\1/p" | head -n 1)
    if [ -n "$index" ]; then export UV_DEFAULT_INDEX="$index"; fi
    UV_SYSTEM_CERTS=1 "$directory/bin/uv" pip install --quiet --python "$directory/bin/python" "$@"
}

install_pinned() {
    sed -n "/^$1==/,/[^\\\\]\$/p" requirements/dev.lock > "$directory/$1.lock"
    pip --only-binary :all: --no-deps --require-hashes -r "$directory/$1.lock"
}

pip() {
    "$directory/bin/python" -m pip install --quiet --quiet --disable-pip-version-check --no-input \
        --root-user-action=ignore "$@"
}

# Lock, because a demo and a test run may both find the environment missing.
if command -v flock > /dev/null; then
    exec 9< "$0"
    flock 9
fi

if ! suits "$directory/bin/python" || ! "$directory/bin/python" -m pip --version > /dev/null 2>&1; then
    python=$(find_python)
    provide_ensurepip "$python"
    say "creating $directory with $("$python" --version)"
    "$python" -m venv --clear "$directory"
fi

say "$directory: pip install $*"
case " $* " in
    " --pinned "*) install_pinned "$2" ;;
    *" --require-hashes "*) install_lock "$@" || { say "uv failed: trying pip, which takes minutes"; pip "$@"; } ;;
    *) pip "$@" ;;
esac
