"""A project outside the repository with the built TypeScript package and the programs in `typescript/`."""

import os
import shutil
import subprocess
from pathlib import Path

import cluster

PACKAGE = cluster.REPO / "clients/typescript"
ENVIRONMENT = os.environ | {"ISX_BIN": str(cluster.BIN)}
OPTIONS = (
    "--strict --noUncheckedIndexedAccess --skipLibCheck --module nodenext --target es2022 --lib es2023 --types node"
)


def build(folder, sources=None):
    """Checks the types of the programs and of `sources`, which maps names to texts, and compiles them."""
    shutil.copytree(Path(__file__).parent / "typescript", folder, dirs_exist_ok=True)
    for name, text in (sources or {}).items():
        (folder / name).write_text(text)
    (folder / "package.json").write_text('{"type": "module"}')
    (modules := folder / "node_modules").mkdir()
    (modules / "isx-client").symlink_to(PACKAGE)
    for name in "@types", "smol-toml", "zod":
        (modules / name).symlink_to(PACKAGE / "node_modules" / name)
    node(folder, PACKAGE / "node_modules/typescript/bin/tsc", *OPTIONS.split(), *folder.glob("*.ts"))
    return folder


def node(folder, *arguments):
    done = subprocess.run(
        ["node", *arguments], cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, timeout=800
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
