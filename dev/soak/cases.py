"""Runs independent tests side by side. Most of their time is spent waiting."""

import re
import traceback
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import monotonic

# A test, which gets a folder for its logs.
Case = Callable[[Path], None]


def run_cases(cases: Mapping[str, Case], pattern: str, logs: Path, concurrency: int) -> bool:
    def run(name: str) -> bool:
        started = monotonic()
        try:
            cases[name](logs / name)
        except Exception:  # noqa: BLE001  # The other tests must still run.
            print(f"FAILED {name}; see {logs / name}\n{traceback.format_exc(-2)}", flush=True)
            return False
        print(f"ok     {name} ({monotonic() - started:.0f} s)", flush=True)
        return True

    with ThreadPoolExecutor(concurrency) as pool:
        results = list(pool.map(run, [name for name in cases if re.search(pattern, name)]))
    print(f"{sum(results)} of {len(results)} passed")
    return bool(results) and all(results)
