"""A real one-node cluster for an application's tests, with a clock that they can move."""

import asyncio
import contextlib
import os
import shutil
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from datetime import timedelta
from pathlib import Path

from ._app import App, isxctl
from ._errors import ConfigurationError
from ._json import Object, dumps
from ._settings import _read_context, _read_gateways
from ._sync import Client
from ._transport import Request
from ._worker import Worker

__all__ = ["NotDeterministic", "NotQuiet", "TestCluster", "cluster"]

# The node judges certificates by its own clock.
_LONGEST_CERTIFICATES = ("--node-validity=3650d", "--client-validity=3650d")


class NotQuiet(TimeoutError):
    """The cluster still has work after the timeout. The text says which."""


class NotDeterministic(AssertionError):
    """A replay of a run differs from its first execution. The text says how."""


class TestCluster:
    """A running cluster. `client` is connected to it as an admin."""

    __test__ = False

    def __init__(self, client: Client, environment: dict[str, str]) -> None:
        self.client, self.environment = client, environment
        """The variables with which `isxctl` and `Client()` in other processes reach this cluster."""
        self._workers: list[tuple[Worker, asyncio.Task[None], threading.Thread]] = []
        self._serving: asyncio.Task[None] | None = None
        """The worker of the last deployment."""
        self._replays = True
        self._differences: list[str] = []

    def settle(self, *, timeout: float = 20) -> None:
        """Wait until no message is under way, no handler or step is running, and no timer is due."""
        self.advance(timeout=timeout)

    def advance(
        self,
        duration: timedelta = timedelta(),
        /,
        *,
        days: float = 0,
        hours: float = 0,
        minutes: float = 0,
        seconds: float = 0,
        timeout: float = 20,
    ) -> None:
        """Move the clock from timer to timer, and settle at each. `timeout` limits one such wait, in real seconds."""
        left = (duration + timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)).total_seconds()
        if left < 0:
            raise ValueError("time cannot go back")
        deadline = time.monotonic() + timeout
        while True:
            if self._serving and self._serving.done():
                self._serving.result()
            answer = self._skip(left)
            self._check_replays()
            if answer["busy"] is None:
                return
            if answer["secondsLeft"] < left:
                left, deadline = float(answer["secondsLeft"]), time.monotonic() + timeout
            elif time.monotonic() > deadline:
                raise NotQuiet(f"the cluster is not quiet after {timeout:g} s: {answer['busy']}")

    def isxctl(self, *arguments: str) -> str:
        """Run a command against this cluster, and return its output. Raises `ConfigurationError` if it fails."""
        return _run(arguments, self.environment)

    def deploy(self, app: App, *, allow_breaking: bool = False) -> None:
        """Apply an application's schemas, and replace the worker with one for it. The new one replays all open runs."""
        app._apply(["--allow-breaking"] * allow_breaking, self.environment)
        for worker, _, _ in self._workers:
            worker.stop()
        self._start_worker(app)

    def _check_replays(self) -> None:
        if self._differences:
            found, self._differences[:] = "\n".join(self._differences), []
            raise NotDeterministic(f"a replay differs from the first execution of {found}")

    def _skip(self, seconds: float) -> Object:
        headers, body = {"content-type": "application/json"}, dumps({"seconds": seconds}).encode()
        request = Request("POST", "/v1/_time", lambda answer: dict(answer.body), body, headers, wait=1)
        return self.client._runner.run(self.client._runner.client._transport.call(request))

    def _start_worker(self, app: App) -> None:
        worker, self._serving = app.worker(self.client), None
        worker._on_difference = self._differences.append if self._replays else None
        if worker._functions or worker._workflows:
            loop = asyncio.new_event_loop()
            serving = self._serving = loop.create_task(worker.serve())
            thread = threading.Thread(target=loop.run_until_complete, args=[asyncio.wait([serving])], daemon=True)
            self._workers.append((worker, serving, thread))
            thread.start()

    def _close(self) -> None:
        for worker, serving, thread in self._workers:
            worker.stop()
            serving.get_loop().call_soon_threadsafe(serving.cancel)
            # A step may never end, and its cluster is about to.
            thread.join(1)
            if not thread.is_alive():
                serving.get_loop().close()


@contextlib.contextmanager
def cluster(
    app: App | None = None, *, schemas: Sequence[str | os.PathLike[str]] = (), replay: bool = True
) -> Iterator[TestCluster]:
    """Start a cluster on free ports, with the application's services and worker. `schemas` names further TOML files.

    It needs `isxctl` and `isxd`, in `PATH` or in the folder `ISX_BIN`. Leaving the block removes the cluster.
    With `replay`, the worker replays each run after each turn, and a difference fails the test.
    """
    folder = Path(tempfile.mkdtemp(prefix="isx-test-"))
    contexts = folder / "contexts.toml"
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith("ISX_") or name == "ISX_BIN"
    }
    environment |= {"ISX_CONFIG": str(contexts), "ISX_DEV_DIR": str(folder / "dev"), "ISX_CONTEXT": "dev"}
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        stack.callback(isxctl, ["dev", "kill", "n1"], environment)
        _run(["dev", "up", "--nodes=1", "--presplit=1", "--random-ports", *_LONGEST_CERTIFICATES], environment)
        client = stack.enter_context(Client(_read_gateways(contexts, "dev"), **_read_context(contexts, "dev")[1]))
        test, app = TestCluster(client, environment), app or App()
        if schemas or app.schemas():
            app._apply([], environment, [Path(path) for path in schemas])
        test._replays = replay
        test._start_worker(app)
        stack.callback(test._close)
        yield test
        test._check_replays()


def _run(arguments: Sequence[str], environment: dict[str, str]) -> str:
    if (done := isxctl(arguments, environment)).returncode:
        raise ConfigurationError(f"isxctl {' '.join(arguments)} exited with {done.returncode}:\n{done.stderr}")
    return done.stdout
