"""Prints the package's public names and signatures, one fact per line. An optional addition changes no line."""

import ast
from collections.abc import Iterator
from pathlib import Path

SOURCE = Path(__file__).parents[1] / "src/isx"
SUBMODULES = ["testing"]
Function = ast.FunctionDef | ast.AsyncFunctionDef


def text(node: ast.AST | None) -> str:
    return ast.unparse(node) if node else "-"


def name_of(node: ast.stmt) -> str | None:
    match node:
        case ast.ClassDef(name=name) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
            return name
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            return name
    return None


def is_public(name: str) -> bool:
    return not name.startswith("_") or name.endswith("__")


def function_facts(path: str, node: Function) -> Iterator[str]:
    arguments = node.args
    positional = arguments.posonlyargs + arguments.args
    defaults = [None] * (len(positional) - len(arguments.defaults)) + arguments.defaults + arguments.kw_defaults
    parameters = list(zip(positional + arguments.kwonlyargs, defaults, strict=True))
    kind = [*map(text, node.decorator_list), "async def" if isinstance(node, ast.AsyncFunctionDef) else "def"]
    yield f"{path} is {' '.join(kind)} -> {text(node.returns)}"
    # A new required parameter breaks existing calls, so the whole set is one fact.
    yield f"{path} requires [{' '.join(parameter.arg for parameter, default in parameters if not default)}]"
    for place, (parameter, default) in enumerate(parameters):
        if parameter.arg not in ("self", "cls"):
            where = place if place < len(positional) else "keyword"
            yield f"{path} takes {where} {parameter.arg}: {text(parameter.annotation)} = {text(default)}"
    for stars, rest in (("*", arguments.vararg), ("**", arguments.kwarg)):
        if rest:
            yield f"{path} takes {stars}{text(rest.annotation)}"


def class_facts(path: str, node: ast.ClassDef, modules: dict[str, list[ast.stmt]]) -> Iterator[str]:
    yield f"{path} is class({', '.join(map(text, node.keywords))})"
    for base in node.bases:
        name = text(base).split("[")[0]
        if is_public(name):
            yield f"{path} extends {text(base)}"
        # The members of a base that is not exported belong to the class.
        if name in modules and name not in exported(modules):
            yield from class_facts(path, modules[name][0], modules)
    fields = [member for member in node.body if isinstance(member, ast.AnnAssign) and is_public(name_of(member))]
    for place, field in enumerate(fields):
        # Only a TypedDict has no positional constructor.
        where = "" if "total" in [keyword.arg for keyword in node.keywords] else f" {place}"
        yield f"{path} has{where} {text(field)}"
    for name, definitions in by_name([member for member in node.body if member not in fields]).items():
        if is_public(name):
            yield from facts_of(f"{path}.{name}", definitions, modules)
    attributes = (
        inner.attr
        for inner in ast.walk(node)
        if isinstance(inner, ast.Attribute) and isinstance(inner.ctx, ast.Store) and text(inner.value) == "self"
    )
    yield from (f"{path} has attribute {name}" for name in attributes if is_public(name))


def facts_of(path: str, definitions: list[ast.stmt], modules: dict[str, list[ast.stmt]]) -> Iterator[str]:
    for number, node in enumerate(definitions):
        name = f"{path}#{number}" if number else path
        if isinstance(node, ast.ClassDef):
            yield from class_facts(name, node, modules)
        elif isinstance(node, Function):
            yield from function_facts(name, node)
        else:
            yield f"{name} is {text(node.value)}"


def by_name(statements: list[ast.stmt]) -> dict[str, list[ast.stmt]]:
    """Groups definitions by name. Overloads and the halves of a property share one."""
    found: dict[str, list[ast.stmt]] = {}
    for node in statements:
        if name := name_of(node):
            found.setdefault(name, []).append(node)
    return found


def exported(modules: dict[str, list[ast.stmt]]) -> list[str]:
    return ast.literal_eval(modules["__all__"][0].value)


def facts(sources: list[str]) -> list[str]:
    modules = by_name([node for source in sources for node in ast.parse(source).body])
    names = [name for name in exported(modules) if name not in SUBMODULES]
    return sorted({fact for name in names for fact in facts_of(name, modules[name], modules)})


def current() -> list[str]:
    trees = {file.stem: ast.parse(file.read_text()) for file in sorted(SOURCE.rglob("*.py"))}
    imports = [node for node in trees["__init__"].body if isinstance(node, ast.ImportFrom)]
    homes = {name.name: node.module for node in imports for name in node.names}
    # Another module may have a definition of its own with an exported name.
    sources = [
        "\n".join(ast.unparse(node) for node in tree.body if homes.get(name_of(node) or "", module) == module)
        for module, tree in trees.items()
        if module not in SUBMODULES
    ]
    return facts(sources) + [f"{name}.{fact}" for name in SUBMODULES for fact in facts([ast.unparse(trees[name])])]


if __name__ == "__main__":
    print("\n".join(current()))
