"""Runs schemathesis against the served OpenAPI document, while leaders are killed.

    api.py [SECONDS [OPTION OF SCHEMATHESIS ...]]
"""
import itertools
import os
import pathlib
import subprocess
import sys

import cluster

# Not `positive_data_acceptance`: a schema can't say which continuations, ETags or holders exist.
CHECKS = """errors_have_an_outcome status_code_conformance content_type_conformance response_headers_conformance
            response_schema_conformance negative_data_rejection unsupported_method ignored_auth""".split()
# Schemathesis' own list, and 412: a condition is judged before the body (RFC 9110, 13.2.1).
REFUSALS = "400 401 403 404 405 406 409 412 415 422 428 429 5xx".split()
seconds, *options = sys.argv[1:] or ["80"]

with cluster.running() as local:
    local.apply_schemas()
    local.sh("""printf '%s\\n' 'service = "trip"' 'workflow.signals = ["approve"]' | isxctl service create trip --schema -""")
    # The key in the document's examples.
    local.sh("""isxctl campaign put c-1 --data '{"name":"spring","budget":100,"profiles":[{"key":"c-1"}]}'""")
    url = local.json("console n1")["links"][0].split("/console")[0]
    token = local.sh("isxctl token create --http --role writer --ttl 1d")
    command = ["schemathesis", "run", f"{url}/openapi.json", "--tls-verify", local.json("context show")["ca"],
               "--header", f"Authorization: Bearer {token}", "--checks", ",".join(CHECKS), "--request-timeout", "30",
               "--max-time", seconds, *options]
    (local.home / "schemathesis.toml").write_text(f"[checks.negative_data_rejection]\nexpected-statuses = {REFUSALS}\n")
    hooks = {"SCHEMATHESIS_HOOKS": "api_checks", "PYTHONPATH": str(pathlib.Path(__file__).resolve().parent), "no_proxy": "*"}
    run = subprocess.Popen(command, cwd=local.home, env=os.environ | hooks)
    shards, kills, leaders = itertools.cycle(local.sh("isxctl shard list -o name").split()), 0, 0
    try:
        for node in itertools.cycle(["n2", "n3"]):
            try:
                run.wait(timeout=8)
                break
            except subprocess.TimeoutExpired:
                # The gateway's own node stays up, so its shards are handed to the victim.
                for shard in itertools.islice(shards, 3):
                    local.sh(f"isxctl shard lead {shard} --on {node} || true")
                leaders += sum(shard["leader"] == node for shard in local.json("shard list")["items"])
                local.sh(f"isxctl dev kill {node}; sleep 1; isxctl dev start {node}")
                kills += 1
    finally:
        run.kill()
    print(f"{kills} kills of nodes that led {leaders} shards")
    sys.exit(run.returncode or leaders == 0)
