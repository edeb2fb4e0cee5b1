"""Runs after `mypy --strict`, which also fails if an ignored line has no error."""

import asyncio
from decimal import Decimal

import isx
from schema import AsyncClient, Client, batch_add


def mistakes(client: Client) -> None:
    client.batch_.patch("k", {"address": {"city": None}})  # type: ignore[typeddict-item]
    client.batch_.put("k", {"count": "1"})  # type: ignore
    batch_add("k", {})  # type: ignore[typeddict-item]
    for change in client.batch_.watch_versions():
        assert change.old and change.old["missing"]  # type: ignore[typeddict-item]


async def main() -> None:
    async with AsyncClient() as client:
        await client.batch_.put("py", {"price": Decimal("0.1"), "address": {"city": "a", "zip": "1"}})
        await client.batch_.patch("py", {"address": {"zip": None}})
        await client.batch_.commit("py2", isx.Commit().put({}).send(batch_add("py", {"amount": 2})), wait=30)
        found = await client.batch_.get("py")
        assert found and (found.document["count"], found.document["address"]) == (2, {"city": "a"})
        await client.batch_.put("py", found.document)
        await client.campaign.put("typed", {"name": "a"})
        await client.campaign.patch("typed", {"profiles": [{"reach": 1}]})


asyncio.run(main())
