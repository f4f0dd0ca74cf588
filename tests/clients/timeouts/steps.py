"""How a Python client gets the manual's settings from main.py, and reports its progress."""

import json
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

APPLICATION = os.environ["OTEL_SERVICE_NAME"]
SNIPPETS = json.loads(os.environ["SNIPPETS"])
STEP_INTERVAL_S = 0.5


def configure(heading: str, **names: Any) -> dict[str, Any]:
    """Returns `names` as the manual's code under the heading leaves them; unchanged in a run at the defaults."""
    if SNIPPETS:
        exec(SNIPPETS[heading], names)  # noqa: S102 (the repository's own text)
    return names


def report(client: str, owner: str = APPLICATION) -> None:
    """`owner` is the application that wrote what the client has read."""
    os.write(1, f"{client}\t{owner}\n".encode())


def repeat(step: Callable[[], object]) -> None:
    """Continues after an error with the same client, as a web server does with the next request."""

    def run() -> None:
        while True:
            try:
                step()
            except Exception as error:  # noqa: BLE001 (each library has its own)
                print(f"{APPLICATION}: {step.__name__}: {error!r}", file=sys.stderr)
            time.sleep(STEP_INTERVAL_S)

    threading.Thread(target=run, daemon=True).start()
