import isx
import pytest


def test_a_job_changes_each_match_once_and_is_undone(client):
    tallies, mine = client.service("tally"), {"prefix": "bulk-"}
    client.batch((f"tally/bulk-{n}", isx.Commit().put({"n": n})) for n in range(6))
    assert tallies.count(where=[("n", ">=", 2)], **mine) == 4
    options = {"where": [("n", ">=", 2)], "idempotency_key": "raise-1", **mine}
    commit = isx.Commit().require("n", "<", 5).inc("n", 10)
    started = tallies.commit_where(commit, **options)
    job = client.wait_for_job(started.id, wait=120)
    assert (job.state, job.scanned, job.matched, job.changed, job.skipped) == ("done", 6, 4, 3, 1)
    assert [(item.entity, item.state) for item in client.skipped_by_job(job.id)] == [("tally/bulk-5", "refused")]
    assert tallies.commit_where(commit, **options) == client.job(job.id) == job
    assert [entity.document["n"] for entity in tallies.list(**mine)] == [0, 1, 12, 13, 14, 5]
    assert client.wait_for_job(client.undo_job(job.id).id, wait=120).changed == 3
    assert [entity.document["n"] for entity in tallies.list(**mine)] == list(range(6))
    with pytest.raises(isx.NotApplied):
        client.control_job(job.id, "pause")
    with pytest.raises(isx.InvalidRequest, match="`all`"):
        tallies.commit_where(commit, where={})
