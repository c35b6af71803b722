#!/usr/bin/env bash
# After `pip install 'testcontainers[kafka]'` in a new environment, the Kafka module can't be imported.
#
# Software: testcontainers 4.15.0 (PyPI).
# One would expect: the extra `kafka` installs all that the module needs.
# What happens: the module imports `packaging`, which neither the package nor the extra requires. Most users don't notice,
# because pytest brings it along.
# Output seen: ModuleNotFoundError: No module named 'packaging'.
# Known: no report was found.
# What it means: a script or a unittest suite fails before it starts any container. Install `packaging` too.
set -euo pipefail

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
install() { venv/bin/pip install --quiet --disable-pip-version-check "$@"; }

install 'testcontainers[kafka]==4.15.0'
if venv/bin/python -c 'import testcontainers.community.kafka' 2> said; then
    echo "the module can be imported now" >&2
    exit 1
fi
grep -x "ModuleNotFoundError: No module named 'packaging'" said
install packaging==25.0
venv/bin/python -c 'import testcontainers.community.kafka'
echo "with packaging, the import works"
