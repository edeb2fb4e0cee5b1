"""A local cluster, run by the programs in $ISX_BIN (default: target/debug)."""
import contextlib
import json
import os
import pathlib
import subprocess
import tempfile

REPO = pathlib.Path(__file__).resolve().parents[4]
BIN = REPO / os.environ.get("ISX_BIN", "target/debug")


class Cluster:
    def __init__(self, home):
        self.home = pathlib.Path(home)
        self.env = {"PATH": f"{BIN}:{os.environ['PATH']}", "HOME": home, "ISX_DEV_DIR": f"{home}/dev"}

    def sh(self, script):
        done = subprocess.run(["bash", "-ec", script], env=self.env, cwd=self.home, capture_output=True, text=True)
        assert done.returncode == 0, f"{script}\n{done.stdout}\n{done.stderr}"
        return done.stdout.strip()

    def json(self, command):
        return json.loads(self.sh(f"isxctl {command} -o json"))

    def apply_schemas(self):
        self.sh(f"""isxctl service create advertiser; cd '{REPO}/examples/schemas'
                    isxctl schema apply --yes -f advertiser.toml -f campaign.toml -f profile.toml""")


@contextlib.contextmanager
def running(nodes=3, **variables):
    with tempfile.TemporaryDirectory() as home:
        cluster = Cluster(home)
        cluster.env.update(variables)
        try:
            cluster.sh(f"isxctl dev up --nodes {nodes} --presplit 3")
            yield cluster
        finally:
            cluster.sh("isxctl dev down")
