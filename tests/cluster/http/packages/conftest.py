"""The built packages against a real cluster. `.ci/clients` builds them, and runs these tests."""

import os
import shutil

import cluster
import isx
import node_project
import pytest
from manual import blocks

DIST = cluster.REPO / "target/clients/dist"
# For `isx.testing.cluster`.
os.environ["ISX_BIN"] = str(cluster.BIN)


@pytest.fixture(scope="session")
def local():
    # Installers keep the user's settings, and need no network after the build.
    installers = {
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": str(DIST),
        "npm_config_prefer_offline": "true",
        "npm_config_cache": os.path.expanduser("~/.npm"),
        "npm_config_userconfig": os.path.expanduser("~/.npmrc"),
    }
    inherited = {
        name: value for name, value in os.environ.items() if name.upper().startswith(("NPM_", "NODE_EXTRA", "MYPY_"))
    }
    with cluster.running(**installers | inherited) as local, pytest.MonkeyPatch.context() as patch:
        patch.setenv("ISX_CONFIG", str(local.home / ".config/isx/contexts.toml"))
        patch.delenv("ISX_CONTEXT", raising=False)
        local.env |= {"REPO": str(cluster.REPO), "HERE": os.path.dirname(__file__), "DIST": str(DIST)}
        local.apply_schemas()
        local.sh('isxctl service create free; isxctl service create batch --schema "$HERE/batch.toml"')
        local.sh('isxctl service create tally --schema "$HERE/tally.toml"')
        local.sh("isxctl service set tally --keep-history 1d --timeout 60s")
        generated = shutil.ignore_patterns(".venv", "node_modules", "dist", "schema.*")
        shutil.copytree(cluster.REPO / "examples/apps", local.home, ignore=generated, dirs_exist_ok=True)
        yield local


@pytest.fixture(scope="session")
def project(tmp_path_factory):
    # The first line of each block is a comment with the name of its file.
    manual = {block.split()[1]: block for block in blocks("docs/build/typescript-applications.md", "typescript")}
    return node_project.build(tmp_path_factory.mktemp("typescript"), manual)


@pytest.fixture
def client(local):
    with isx.Client(timeout=60) as client:
        yield client


@pytest.fixture(scope="session")
def wrong_credentials(local):
    """A CA that the nodes are not from, and a certificate that they do not trust."""
    local.sh("""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=other \
                -out other.pem -keyout other.key""")
    context = local.json("context show")
    right = {name: context[name] for name in ("ca", "certificate", "key")}
    other = f"{local.home}/other"
    return [right | {"ca": f"{other}.pem"}, right | {"certificate": f"{other}.pem", "key": f"{other}.key"}]
