"""Runs sidekiq_app.rb and celery_app.py. Each of their jobs records its number, and then waits until the gate is open."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from harness import TIMEOUT_S, Process, Sandbox

HERE = Path(__file__).resolve().parent
WORKER_THREADS = {"sidekiq": 2, "celery": 1}
JOB_DATABASES = {"sidekiq": 1, "celery": 2}
PRODUCERS = {"sidekiq": ("ruby", HERE / "sidekiq_app.rb"), "celery": (sys.executable, HERE / "celery_app.py")}


class JobApplications:
    """`environment` has SENTINELS and TOKEN. The gate is closed at first."""

    def __init__(self, sandbox: Sandbox, environment: dict[str, str]) -> None:
        self.sandbox, self.environment = sandbox, environment | {"PYTHONPATH": str(HERE), "C_FORCE_ROOT": "1"}
        self.close_gate()
        for name in WORKER_THREADS:
            for kind in ("runs", "dropped", "unacknowledged"):
                (sandbox.folder / f"{name}.{kind}").write_text("")

    def open_gate(self) -> None:
        (self.sandbox.folder / "gate").touch()

    def close_gate(self) -> None:
        (self.sandbox.folder / "gate").unlink(missing_ok=True)

    def enqueue(self, name: str, jobs: range) -> None:
        command = [*PRODUCERS[name], str(jobs.start), str(jobs.stop)]
        subprocess.run(command, env=self.environment, check=True, timeout=TIMEOUT_S)

    def start_workers(self) -> list[Process]:
        sidekiq = ["sidekiq", "--require", HERE / "sidekiq_app.rb", "--concurrency", str(WORKER_THREADS["sidekiq"])]
        celery = [sys.executable, "-m", "celery", "--app=celery_app", "worker"]
        celery += ["--pool=solo", "--concurrency=1", "--without-mingle"]
        return [self.sandbox.start(*command, env=self.environment) for command in (sidekiq, celery)]

    def runs(self, name: str) -> list[int]:
        """The number of each job that has begun."""
        return self._read_numbers(f"{name}.runs")

    def dropped(self, name: str) -> list[int]:
        """The jobs that the worker has received and then given up."""
        return self._read_numbers(f"{name}.dropped")

    def unacknowledged(self, name: str) -> list[int]:
        """The jobs that the worker has run, and whose acknowledgement has failed."""
        return self._read_numbers(f"{name}.unacknowledged")

    def _read_numbers(self, file: str) -> list[int]:
        return [int(number) for number in (self.sandbox.folder / file).read_text().split()]
