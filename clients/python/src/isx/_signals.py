"""Catches SIGINT and SIGTERM for a worker, and keeps them from its forked children."""

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any

_SIGNALS = {signal.SIGINT, signal.SIGTERM}
# The actions that the running worker has replaced.
_replaced: dict[signal.Signals, Any] = {}
_forking = threading.local()


@contextlib.contextmanager
def catch_once(stop: Callable[[], None]) -> Iterator[None]:
    """Not `add_signal_handler`: a forked child shares its wake-up socket, so the child's signals would stop us."""

    def on_signal(*_: object) -> None:
        stop()
        _restore()

    if threading.current_thread() is not threading.main_thread() or os.name != "posix":
        yield
        return
    for number in _SIGNALS:
        _replaced[number] = signal.getsignal(number) or signal.SIG_DFL
        signal.signal(number, on_signal)
    try:
        yield
    finally:
        _restore()


def _restore() -> None:
    for number in _SIGNALS:
        if (action := _replaced.pop(number, None)) is not None:
            signal.signal(number, action)


def _before_fork() -> None:
    # Python discards a signal that reaches a child before its fork hooks have run.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if _replaced else None


def _after_fork() -> None:
    if (mask := getattr(_forking, "mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    _restore()
    _after_fork()


if os.name == "posix":
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
