#!/usr/bin/env bash
# Usage: parallel.sh WORKERS PYTEST_COMMAND...
# Runs the tests side by side, and then those marked `alone` in turn. A busy key cannot catch up on saturated cores.
set -uo pipefail

"${@:2}" --numprocesses="$1" -m 'not alone'
together=$?
"${@:2}" -m alone
alone=$?

# pytest exits with 5 if it selects no test.
[[ $together$alone =~ ^(00|05|50)$ ]]
