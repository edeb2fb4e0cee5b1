"""A fan-out of 100,000 items in a TypeScript worker. `cargo xtask sweep http` runs this file with pytest."""

import json

import node_project


def test_a_streamed_map_has_flat_memory(tmp_path):
    output = node_project.node(node_project.build(tmp_path), "--expose-gc", "fan-out.js", "100000")
    print(output)
    phases = [json.loads(line) for line in output.splitlines()]
    assert [phase["phase"] for phase in phases] == ["run", "replay"]
    for phase in phases:
        # In MiB, after a collection at each tenth of the items. A leak of 60 bytes per item would exceed it.
        assert len(phase["heap"]) == 10 and phase["heap"][-1] - phase["heap"][0] < 5, phase
