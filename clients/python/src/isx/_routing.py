"""Chooses a gateway. Any node answers for any key, so a stale map costs only a hop."""

import time
from bisect import bisect_right
from collections.abc import Collection
from dataclasses import dataclass
from functools import cache

from msgspec import Struct, convert, field

from ._json import Object

_PROBE_AFTER_SECONDS = 5


class _Shard(Struct):
    start: str = field(name="from")
    leader: str | None


class _Service(Struct):
    order: str
    shards: list[_Shard]


class _Node(Struct):
    id: str
    url: str | None


class _Cluster(Struct):
    nodes: list[_Node]
    services: dict[str, _Service]


@dataclass(eq=False)
class Gateway:
    url: str
    is_healthy: bool
    failed_at: float = float("-inf")
    answered_at: float = float("-inf")


class Router:
    def __init__(self, addresses: list[str]) -> None:
        self._given = addresses
        self._urls: dict[str | None, str] = {}
        self._services: dict[str, _Service] = {}
        self.gateways = {url: Gateway(url, is_healthy=True) for url in addresses}
        self.is_stale = True

    def choose(self, entity: tuple[str, str] | None, tried: Collection[Gateway]) -> Gateway | None:
        """Prefer the leader, then the gateway that answered last, then the one that failed longest ago."""
        leader = self._urls.get(self._leader(*entity)) if entity else None
        if (first := self.gateways.get(leader or "")) and first.is_healthy and first not in tried:
            return first
        untried = [gateway for gateway in self.gateways.values() if gateway not in tried]
        if healthy := [gateway for gateway in untried if gateway.is_healthy]:
            return max(healthy, key=lambda gateway: gateway.answered_at)
        return min(untried, key=lambda gateway: gateway.failed_at, default=None)

    def answered(self, gateway: Gateway) -> None:
        gateway.is_healthy, gateway.answered_at = True, time.monotonic()

    def failed(self, gateway: Gateway) -> None:
        self.is_stale |= gateway.is_healthy
        gateway.is_healthy, gateway.failed_at = False, time.monotonic()

    def due_for_probe(self) -> list[Gateway]:
        before = time.monotonic() - _PROBE_AFTER_SECONDS
        return [gateway for gateway in self.gateways.values() if not gateway.is_healthy and gateway.failed_at < before]

    def learn(self, answer: Object) -> None:
        """New gateways may be unreachable from here, so they count as unhealthy until they answer."""
        cluster = convert(answer, _Cluster)
        schemes = ("https:", self._given[0].partition("/")[0])
        urls = {node.id: node.url or self._urls.get(node.id, "") for node in cluster.nodes}
        self._urls = {node: url for node, url in urls.items() if url.startswith(schemes)}
        self._services = cluster.services
        self.gateways = {
            url: self.gateways.get(url) or Gateway(url, is_healthy=False)
            for url in [*self._given, *self._urls.values()]
        }
        self.is_stale = False

    def _leader(self, name: str, key: str) -> str | None:
        if not (service := self._services.get(name)):
            return None
        position = hashed_position(key) if service.order == "hashed" else key
        # Code points sort like their UTF-8 bytes.
        after = bisect_right(service.shards, position, key=lambda shard: shard.start)
        return service.shards[after - 1].leader if after else None


def hashed_position(key: str) -> str:
    """CRC-32C, followed by the finalizer of MurmurHash3."""
    value = mask = 0xFFFFFFFF
    for byte in key.encode():
        value = value >> 8 ^ _crc_of_byte(value & 0xFF ^ byte)
    value ^= mask
    value = (value ^ value >> 16) * 0x85EBCA6B & mask
    value = (value ^ value >> 13) * 0xC2B2AE35 & mask
    return f"#{value ^ value >> 16:08x}"


@cache
def _crc_of_byte(value: int) -> int:
    for _ in range(8):
        value = value >> 1 ^ (value & 1) * 0x82F63B78
    return value
