"""An application's entities, handlers and workflows, each declared once."""

from __future__ import annotations

import argparse
import contextlib
import inspect
import logging
import os
import re
import shutil
import subprocess
import sys
import tempfile
import typing
from collections.abc import Callable, Coroutine, Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from types import NoneType
from typing import Any, TypeVar, overload

from ._async import AsyncClient
from ._entities import EntityType
from ._errors import ConfigurationError, IsxError, NotFound
from ._execution import reason_of
from ._flow import Flow
from ._json import Object
from ._outcomes import Duration, milliseconds
from ._pools import check_concurrency
from ._program import execute
from ._results import D, R
from ._schemas import to_toml, type_of
from ._sync import Client
from ._types import check_type, generated_fields, hints_of, is_pydantic, is_union, members_of
from ._worker import Worker
from ._workflow import Workflow

Input = TypeVar("Input")


class SchemaRefused(IsxError):
    """`isxctl schema apply` has refused the schemas, or could not reach the cluster. The text is its own."""


class _WorkflowDecorator(typing.Protocol):
    @overload
    def __call__(self, function: Callable[[Flow, Input], Coroutine[Any, Any, R]], /) -> Workflow[Input, R]: ...
    @overload
    def __call__(self, function: Callable[[Flow], Coroutine[Any, Any, R]], /) -> Workflow[None, R]: ...


class App:
    """The services of an application. Their schemas follow from its types."""

    def __init__(self) -> None:
        self._entities: dict[str, EntityType[Any]] = {}
        self._workflows: dict[str, tuple[Workflow[Any, Any], Object]] = {}

    def entity(self, model: type[D], name: str | None = None, **schema: Any) -> EntityType[D]:
        """Declare a service whose documents are a dataclass or a pydantic model. `schema` adds tables of its TOML."""
        name = self._new_name(name or re.sub("(?<=[a-z0-9])(?=[A-Z])", "-", model.__name__).lower())
        entity = self._entities[name] = EntityType(model, name, schema)
        return entity

    @overload
    def workflow(self, function: Callable[[Flow, Input], Coroutine[Any, Any, R]], /) -> Workflow[Input, R]: ...
    @overload
    def workflow(self, function: Callable[[Flow], Coroutine[Any, Any, R]], /) -> Workflow[None, R]: ...
    @overload
    def workflow(
        self,
        /,
        *,
        name: str | None = None,
        keep: Duration | str | None = None,
        signals: Sequence[str] | Mapping[str, Any] | None = None,
        early_signals: bool = False,
        fields: type | Mapping[str, Any] | None = None,
        concurrency: int | None = None,
    ) -> _WorkflowDecorator: ...
    def workflow(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        keep: Duration | str | None = None,
        signals: Sequence[str] | Mapping[str, Any] | None = None,
        early_signals: bool = False,
        fields: type | Mapping[str, Any] | None = None,
        concurrency: int | None = None,
    ) -> Any:
        """A decorator that makes `async def function(flow, input)` a workflow. Its runs are a service of that name.

        `signals` has the allowed names, or maps them to their types. `fields` has the types of what a run can publish.
        """
        if not isinstance(keep, str | None):
            keep = timedelta(milliseconds=milliseconds(keep, "keep"))
        signal_types, field_types = dict(signals) if isinstance(signals, Mapping) else {}, _field_types(fields)

        def declare(function: Callable[..., Any]) -> Workflow[Any, Any]:
            parameters = list(inspect.signature(function).parameters) if callable(function) else []
            if not inspect.iscoroutinefunction(function) or len(parameters) not in (1, 2):
                raise TypeError("a workflow is an async function of a flow and at most one input")
            service, hints = self._new_name(name or function.__name__.replace("_", "-")), hints_of(function, True)
            kind = hints.get(parameters[1], Any) if parameters[1:] else Any
            result, names = hints.get("return", Any), None if signals is None else tuple(signals)
            check_type(result, f"the result of {service}")
            declared = _checked(kind, f"the input of {service}")
            typed = {one: _checked(part, f"the signal {one} of {service}") for one, part in signal_types.items()}
            settings = {"keep": keep, "signals": typed or names, "early_signals": early_signals or None}
            settings["input"] = declared if declared["type"] != "json" else None
            schema: Object = {"workflow": {key: value for key, value in settings.items() if value is not None}}
            for one, part in field_types.items():
                table = _checked(part, f"the field {one} of {service}")
                is_scalar = table.get("items", table)["type"] not in ("list", "map", "object", "json")
                schema.setdefault("fields", {})[one] = table | {"index": is_scalar and table["type"] != "map"}
            parts = (len(parameters) == 2, names, signal_types, field_types, check_concurrency(concurrency))
            workflow = Workflow[Any, Any](service, function, kind, result, *parts)
            self._workflows[service] = (workflow, schema)
            return workflow

        return declare if function is None else declare(function)

    def schemas(self) -> dict[str, str]:
        """The TOML of each service."""
        schemas = {name: entity._schema() for name, entity in self._entities.items()}
        schemas |= {name: {"service": name, **tables} for name, (_, tables) in self._workflows.items()}
        return {name: to_toml(schema) for name, schema in schemas.items()}

    def apply(self, *, context: str | None = None, allow_breaking: bool = False, dry_run: bool = False) -> str:
        """Create and update the services with `isxctl schema apply`, and return its output. It needs the role admin."""
        flags = ["--allow-breaking"] * allow_breaking + ["--dry-run"] * dry_run
        return self._apply([*flags, *(["--context", context] if context else [])], os.environ)

    def worker(
        self,
        client: Client | AsyncClient,
        *,
        concurrency: int = 100,
        batch: int = 32,
        only: Sequence[str] | None = None,
    ) -> Worker:
        """A worker for all handlers and workflows, or `only` for some `SERVICE` and `SERVICE.HANDLER`.

        Each of them has `concurrency` slots of its own, unless it declares another number.
        """
        worker, unused = Worker(client, concurrency=concurrency, batch=batch), set(only or ())

        def is_wanted(*names: str) -> bool:
            unused.difference_update(names)
            return only is None or any(name in only for name in names)

        if isinstance(only, str):
            raise TypeError("only takes a list of names")
        for entity in self._entities.values():
            for name, function in entity._functions.items():
                if is_wanted(entity.name, f"{entity.name}.{name}"):
                    worker.handler(entity.name, name, concurrency=entity._concurrency[name] or concurrency)(function)
        for name, (workflow, _) in self._workflows.items():
            if is_wanted(name):
                worker._workflows[name], worker._limits[f"{name}.run"] = workflow, workflow.concurrency or concurrency
        if unused:
            raise ValueError(f"the application has no handler and no workflow {min(unused)}")
        return worker

    def check(self, client: Client) -> dict[str, str | None]:
        """Replay all open runs with this code, and run no step. Maps each run to why it would be parked, or to None."""
        verdicts: dict[str, str | None] = {}
        for name, (workflow, _) in self._workflows.items():
            # Not by the index of states, which may lack the newest runs.
            with contextlib.suppress(NotFound):
                for entity in client.service(name).list(fields=["state"]):
                    if entity.document["state"] in ("running", "parked"):
                        with contextlib.suppress(NotFound):
                            verdicts[f"{name}/{entity.key}"] = _replay(client, workflow, entity.key)
        return verdicts

    def main(self, arguments: Sequence[str] | None = None) -> None:
        """A command line for the application's file, with `apply`, `work`, `check` and `schema`."""
        parser = argparse.ArgumentParser(description="Apply this application's schemas, or run its worker.")
        parser.add_argument("--context", help="an isxctl context (default: the current one)")
        commands = parser.add_subparsers(dest="command", required=True)
        apply = commands.add_parser("apply", help="create and update the services")
        apply.add_argument("--allow-breaking", action="store_true", help="apply changes that existing data may not fit")
        apply.add_argument("--dry-run", action="store_true", help="check the changes, and apply nothing")
        work = commands.add_parser("work", help="run the handlers and workflows until SIGINT or SIGTERM")
        work.add_argument(
            "--concurrency", type=int, default=100, help="slots of each handler and workflow (default: 100)"
        )
        work.add_argument(
            "--only", action="append", metavar="NAME", help="run this SERVICE or SERVICE.HANDLER; repeatable"
        )
        commands.add_parser("check", help="replay the open runs with this code, and run no step")
        schema = commands.add_parser("schema", help="print the schemas as TOML")
        schema.add_argument("service", nargs="?", choices=[*self._entities, *self._workflows], help="only this one")
        given = parser.parse_args(arguments)
        try:
            if given.command == "schema":
                print(
                    *(text for name, text in self.schemas().items() if given.service in (None, name)), sep="\n", end=""
                )
            elif given.command == "apply":
                print(
                    self.apply(context=given.context, allow_breaking=given.allow_breaking, dry_run=given.dry_run),
                    end="",
                )
            else:
                logging.basicConfig()
                with Client(context=given.context) if given.context else Client() as client:
                    if given.command == "check":
                        sys.exit(_report(self.check(client)))
                    self.worker(client, concurrency=given.concurrency, only=given.only).run()
        except (IsxError, ValueError) as error:
            sys.exit(str(error) if isinstance(error, SchemaRefused) else f"error: {error}")

    def _new_name(self, name: str) -> str:
        if not re.fullmatch("[a-z][a-z0-9-]*", name):
            raise ValueError(f"a service's name has lower-case letters, digits and -, and is not {name!r}")
        if name in self._entities or name in self._workflows:
            raise ValueError(f"the application already has a service {name}")
        return name

    def _apply(self, flags: list[str], environment: Mapping[str, str], files: Sequence[Path] = ()) -> str:
        with tempfile.TemporaryDirectory() as folder:
            paths = list(files)
            for name, text in self.schemas().items():
                paths.append(Path(folder, f"{name}.toml"))
                paths[-1].write_text(text, "utf-8")
            if not paths:
                raise ValueError("the application has no entities and no workflows")
            done = isxctl(["schema", "apply", "--create", *flags, *(f"--file={path}" for path in paths)], environment)
            if done.returncode:
                output = (done.stdout + done.stderr).replace(folder + os.sep, "")
                # The files of the suggested command are gone by then.
                advice = r"isxctl .*schema apply .*--allow-breaking.*"
                raise SchemaRefused(re.sub(advice, "apply again with --allow-breaking", output).rstrip())
            return done.stdout + done.stderr


def _field_types(fields: Any) -> dict[str, Any]:
    """A published field is absent until it is set, so None is no part of its type."""
    if is_pydantic(fields):
        fields = {name: field.annotation for name, field in fields.model_fields.items()}
    members = dict(fields or {}) if isinstance(fields, Mapping | None) else members_of(fields)
    options = {name: [part for part in typing.get_args(kind) if part is not NoneType] for name, kind in members.items()}
    return {
        name: options[name][0] if is_union(kind) and len(options[name]) == 1 else kind for name, kind in members.items()
    }


def _checked(kind: Any, what: str) -> Object:
    check_type(kind, what)
    declared = type_of(kind, what)
    # Such a default would differ in each replay, so the sender must give the field.
    for name in generated_fields(kind) & declared.get("fields", {}).keys():
        declared["fields"][name]["required"] = True
    return declared


def _replay(client: Client, workflow: Workflow[Any, Any], key: str) -> str | None:
    runner = client._runner
    entries = runner.run(runner.client.run(workflow, key)._whole_journal())
    execution = execute(workflow, key, runner.client._transport.settings.decimals)
    try:
        for entry in entries:
            execution.replay(entry)
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        return reason_of(error)
    finally:
        execution.close()
    return None


def _report(verdicts: Mapping[str, str | None]) -> int:
    problems = {run: why for run, why in verdicts.items() if why}
    for run, why in problems.items():
        print(f"{run}: {why}")
    print(f"open runs: {len(verdicts)}, of which this code would park {len(problems)}")
    return 1 if problems else 0


def isxctl(arguments: Sequence[str], environment: Mapping[str, str]) -> subprocess.CompletedProcess[str]:
    if (program := shutil.which("isxctl", path=environment.get("ISX_BIN") or environment.get("PATH"))) is None:
        raise ConfigurationError("cannot find isxctl: add its folder to PATH, or name that in ISX_BIN")
    command = [program, *arguments]
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
