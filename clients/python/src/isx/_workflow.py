"""A declared workflow."""

from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from ._results import R

Input = TypeVar("Input")


@dataclass(frozen=True)
class Workflow(Generic[Input, R]):
    """A function that `App.workflow` has declared. Pass it to `Client.start` or `Flow.child`."""

    name: str
    function: Callable[..., Coroutine[Any, Any, R]]
    input_type: Any = Any
    result_type: Any = Any
    takes_input: bool = True
    signals: tuple[str, ...] | None = None
    signal_types: Mapping[str, Any] = field(default_factory=dict, hash=False)
    fields: Mapping[str, Any] = field(default_factory=dict, hash=False)
    """The types of the fields that a run can publish."""
    concurrency: int | None = None
