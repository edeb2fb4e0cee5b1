"""Stands in for the other systems that the steps call."""

import isx

requests: dict[str, str] = {}
"""By idempotency key."""
refused: set[str] = set()


def post(request: str, idempotency_key: str) -> None:
    if request in refused:
        raise isx.Refuse(f"cannot {request}")
    requests.setdefault(idempotency_key, request)
