"""Compiles openapi_types.ts against the types that openapi-typescript generates from the served document."""
import pathlib
import shutil
import subprocess

import cluster

PACKAGES = "openapi-typescript@7.13.0 openapi-fetch@0.14.1 typescript@5.9.3"
project = cluster.REPO / "target/openapi-types"
project.mkdir(parents=True, exist_ok=True)
if not (project / "node_modules").exists():
    subprocess.run(f"npm install --ignore-scripts --prefix . {PACKAGES}".split(), cwd=project, check=True)

with cluster.running() as local:
    local.apply_schemas()
    (project / "openapi.json").write_text(local.sh("curl -fsK dev/curl https://isx.internal/openapi.json"))
shutil.copy(pathlib.Path(__file__).with_suffix(".ts"), project / "use.ts")
for command in [
    "node_modules/.bin/openapi-typescript openapi.json -o api.d.ts",
    "node_modules/.bin/tsc --strict --noEmit --target es2022 --module preserve use.ts",
]:
    subprocess.run(command.split(), cwd=project, check=True)
print("the generated types agree with the server")
