#!/bin/sh
# Sets up .venv for the Makefile.
#
#   sh tools/venv.sh create           Choose a Python, or use $PYTHON, and create .venv from it.
#   sh tools/venv.sh install EXTRAS   Install Kvorum and these extras into .venv.
set -eu

# The oldest supported Python is 3.$MINOR. Every dependency has a wheel for it, which
# tests/rules/test_wheels.py checks. A newer or a free-threaded one may need a compiler.
MINOR=15

LOG=.venv/install.log

# Marks an environment that this script created, and may therefore clear.
MARKER=.venv/.created-by-make

fail() {
    printf 'make: %s\n' "$@" >&2
    exit 1
}

is_suitable() {
    "$1" -c "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, $MINOR))" 2>/dev/null
}

has_wheels() {
    "$1" -c "
import sys
is_standard_build = sys.implementation.name == 'cpython' and 't' not in sys.abiflags
sys.exit(not (is_standard_build and sys.version_info[:2] == (3, $MINOR)))"
}

describe() {
    "$1" -c 'import os, sys; print(os.path.realpath(sys.base_prefix), sys.version)' 2>/dev/null
}

# Prints the interpreters to choose from, in order of preference.
candidates() {
    echo .venv/bin/python
    echo "$PATH" | tr : '\n' | while read -r directory; do
        printf '%s\n' "$directory"/python3 "$directory"/python3.[1-9][0-9] "$directory"/python
    done
}

# Prints the first suitable interpreter that has wheels, or else the first suitable one, if any.
find_python() {
    candidates | {
        fallback=
        while read -r python; do
            is_suitable "$python" </dev/null || continue
            if has_wheels "$python"; then
                echo "$python"
                return
            fi
            fallback=${fallback:-$python}
        done
        echo "$fallback"
    }
}

choose_python() {
    if [ -n "${PYTHON:-}" ]; then
        is_suitable "$PYTHON" || fail \
            "PYTHON=$PYTHON is not Python 3.$MINOR or newer with its venv module." \
            "Name another interpreter, or omit PYTHON to let make search for one."
        python=$PYTHON
    elif is_suitable .venv/bin/python && .venv/bin/python -c 'import lmdb' 2>/dev/null; then
        python=.venv/bin/python # lmdb is installed, so it does not matter whether it has a wheel
    else
        python=$(find_python)
        [ -n "$python" ] || fail \
            "Kvorum needs Python 3.$MINOR or newer with its venv module, and there is none on the PATH." \
            "Install Python 3.$MINOR (on Debian and Ubuntu, with python3.$MINOR-venv), or name one with PYTHON=..."
    fi
}

# After an upgrade of the system, .venv may link to a new Python that does not see its packages.
is_outdated() {
    .venv/bin/python -c '
import os, sys, sysconfig
sys.exit(os.path.isdir(sysconfig.get_path("purelib")))' 2>/dev/null
}

set_aside_unless_ours() {
    [ -e .venv ] || [ -L .venv ] || return 0
    [ ! -e "$MARKER" ] || return 0
    number=1
    while [ -e ".venv.old$number" ] || [ -L ".venv.old$number" ]; do
        number=$((number + 1))
    done
    mv .venv ".venv.old$number"
    echo "make: moved .venv to .venv.old$number, because it must be replaced and may hold your files"
}

create() {
    if is_outdated; then
        set_aside_unless_ours
        rm -f .venv/bin/python*
    fi
    choose_python
    if [ "$(describe .venv/bin/python)" != "$(describe "$python")" ]; then
        set_aside_unless_ours
        echo "make: creating .venv with $("$python" --version) from $python"
        "$python" -m venv --clear .venv
        : >"$MARKER"
    fi
}

install() {
    echo "make: installing Kvorum with the extras $1 into .venv"
    [ -e .venv/bin/pip ] || .venv/bin/python -m ensurepip --default-pip >/dev/null # uv omits pip
    # With --prefer-binary, pip takes an earlier release if the newest has no wheel for this system.
    .venv/bin/python -m pip install --disable-pip-version-check --no-compile --prefer-binary \
        --editable ".[$1]" >"$LOG" 2>&1 || explain_failure
}

explain_failure() {
    # pip downloads an archive of sources only if the package has no wheel.
    sources=$(sed -nE 's/^ *(Downloading|Using cached|Processing) (.*\/)?([^ /]+)-[0-9][^ /]*\.tar\.gz.*/\3/p' "$LOG")
    if [ -z "$sources" ] || ! grep -q subprocess-exited-with-error "$LOG"; then
        tail -n 5 "$LOG" >&2
        fail "pip could not install the dependencies; its output is in $LOG."
    fi
    packages=$(echo "$sources" | paste -s -d , -)
    remedy="a C compiler and Python's header files"
    has_wheels .venv/bin/python || remedy="Python 3.$MINOR, or $remedy"
    fail "there is no wheel of $packages for $(.venv/bin/python --version) here, and the build failed; see $LOG." \
        "Install $remedy, and run make again."
}

"$@"
