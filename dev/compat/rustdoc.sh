#!/usr/bin/env bash
# Lets the stable rustdoc write JSON. Build scripts watch RUSTC_BOOTSTRAP, so setting it for Cargo itself would rebuild
# the dependencies.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
