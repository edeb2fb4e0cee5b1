import asyncio
from decimal import Decimal

import isx
import pytest
from isx import Commit
from waiting import until


@pytest.mark.parametrize("key", ["a/b +%ü?#😀", ".."])
def test_documents(client, key):
    free = client.service("free")
    assert free.put(key, {}, dry_run=True).dry_run
    assert (free.get(key), free.details(key), free.outcome(key, "a/b c")) == (None, None, None)
    document = {"n": 2**63 - 1, "d": Decimal("0.10000000000000000001"), "gone": 1}
    writes = [free.put(key, document, if_absent=True, ttl_seconds=600, idempotency_key="a/b c") for _ in range(2)]
    assert [written.repeated for written in writes] == [False, True]
    assert free.outcome(key, "a/b c").version == 1
    assert free.get(key).document == document
    changed = {"n": 1, 'a."b': {"c": None}}
    assert free.update(key, lambda _: changed).document == changed
    assert free.get(key).expires
    free.patch(key, {"n": 2}, if_version=2)
    assert free.get(key, fields=["n"]).document == {"n": 2}
    assert len(free.history(key)["versions"]) == 3
    assert free.commit(key, Commit().delete().returning()).document is None
    free.delete(free.post({}, ttl_seconds=600).key)


def test_operations(client):
    commit = Commit().initial({"x": 1}).require("x", "exists").remove("x").inc("n", 0.3).dec("n", 0.1).ttl(None)
    commit.min("low", 1).max("high", 2).append("list", 1).add("list", 2).discard("list", 1).returning()
    assert client.service("free").commit("ops", commit).document == {"n": 0.2, "low": 1, "high": 2, "list": [2]}


def test_errors(local, client):
    campaigns = client.service("campaign")
    campaigns.put("e", {"name": "a"}, idempotency_key="used")
    viewer = isx.Client(token=local.sh("isxctl token create --http --role viewer")).service("campaign")
    assert viewer.get("e")
    for expected, call in [
        (isx.Conflict, lambda: campaigns.delete("e", if_version=7, idempotency_key="late")),
        (isx.Conflict, lambda: campaigns.outcome("e", "late")),
        (isx.ConditionFailed, lambda: campaigns.commit("e", Commit().require("name", "=", '"a"').inc("budget"))),
        (isx.InvalidDocument, lambda: campaigns.commit("e", Commit().inc("name"))),
        (isx.InvalidDocument, lambda: campaigns.put("e", {})),
        (isx.InvalidRequest, lambda: campaigns.commit("e", Commit().inc("a..b"))),
        (isx.InvalidRequest, lambda: campaigns.delete("e", idempotency_key="used")),
        (isx.NotFound, lambda: campaigns.patch("missing", {})),
        (isx.NotFound, lambda: client.service("missing").put("e", {})),
        (isx.NotFound, lambda: client.service("missing").get("e")),
        (isx.AccessDenied, lambda: viewer.delete("e")),
        (isx.AccessDenied, lambda: isx.Client(token="wrong").service("campaign").delete("e")),
    ]:
        with pytest.raises(expected):
            call()
    assert campaigns.get("e").version == 1


def test_a_bad_certificate_fails_without_waiting(local, wrong_credentials):
    for files in wrong_credentials:
        with pytest.raises(isx.CertificateError):
            isx.Client(timeout=3600, **files).service("free").post({})


def test_children_pools_and_queries(client):
    campaigns, profiles = client.service("campaign"), client.service("profile")
    channel = '"a" & b+c'
    campaigns.put(
        "c", {"name": "a", "budget": 100, "channel": channel, "profiles": [{"key": "p", "reach": 5}]}, wait=30
    )
    assert [(child.service, child.key) for child in campaigns.children("c", "profiles")] == [("profile", "p")]
    [held] = profiles.commit("p", Commit().reserve("campaign/c", "budget", 40), wait=30).reservations
    assert [item.amount for item in campaigns.ledger("c")] == [40]
    profiles.commit("p", Commit().confirm(held, 25), wait=30)
    profiles.commit("p", Commit().refund(held, 10), wait=30)
    details = campaigns.details("c")
    assert (details.pools["budget"].available, details.aggregates["reach"]) == (85, 5)
    profiles.commit("p", Commit().forget(held))
    assert profiles.reservations("p").items == []
    campaigns.commit("c", Commit().reset("budget"))
    assert "profile/p" in [partner["with"] for partner in campaigns.messages("c")["partners"]]
    until(lambda: [found.key for found in campaigns.list(where={"channel": channel})] == ["c"])
    with pytest.raises(isx.IsxError, match="does not include `channel`"):
        campaigns.page(where={"channel": channel}, index_only=True)


def test_more_than_one_page(client):
    free, keys = client.service("free"), [f"many-{n:04}" for n in range(1100)]
    for part in keys[:1000], keys[1000:]:
        assert [written.key for written in client.batch((f"free/{key}", Commit().put({})) for key in part)] == part
    assert [entity and entity.key for entity in free.get_many([*keys, "missing"])] == [*keys, None]
    assert [entity.key for entity in free.list(prefix="many-", limit=1050)] == keys[:1050]
    assert len(client.cluster()["nodes"]) == 3 and "paths" in client.openapi() and "isx_" in client.metrics()


def test_concurrent_updates_reach_a_watch(local):
    async def add(document):
        document["n"] += 1

    async def main():
        async with isx.AsyncClient(timeout=60) as client, (free := client.service("free")).watch(key="u") as changes:
            await asyncio.gather(*(free.update("u", add, initial={"n": 0}) for _ in range(8)))
            assert [(await anext(changes)).version for _ in range(8)] == list(range(1, 9))
            assert (await free.get("u")).document == {"n": 8}

    asyncio.run(main())


def test_a_lost_quorum_is_reported_with_its_code(local):
    local.sh("isxctl dev kill n1; isxctl dev kill n3")
    with pytest.raises(isx.UnknownOutcome) as unknown:
        (client := isx.Client(timeout=4)).service("free").put("outage", {})
    with pytest.raises(isx.NotApplied) as failed:
        isx.Client(timeout=4).service("free").get("outage")
    local.sh("isxctl dev start n1; isxctl dev start n3; isxctl entity free put outage-over --data {} --timeout 60s")
    assert unknown.value.code and failed.value.code == "ISX-1001"
    assert client.resolve(unknown.value).version == 1
