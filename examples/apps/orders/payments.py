"""The handlers of a payment. Each may run twice, so each passes the order's idempotency key to the provider."""

import json
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

import isx

STATUSES = {"authorize": "authorized", "capture": "captured", "void": "voided"}


class Payments:
    def __init__(self, address: str) -> None:
        self.address = address

    def handle(self, payment: isx.HandlerEntity[Any], message: isx.HandlerMessage[Any]) -> None:
        body = json.dumps({"order": payment.key, "amount": message.data.get("amount")})
        with closing(HTTPConnection(self.address, timeout=10)) as provider:
            provider.request("POST", f"/{message.handler}", body, {"Idempotency-Key": message["key"]})
            response = provider.getresponse()
            text = response.read().decode()
        if response.status == 402:
            raise isx.Refuse(text)
        if response.status != 200:
            # isx retries after any other error.
            raise ConnectionError(f"the provider answered {response.status}: {text}")
        payment.state = {"key": message["key"], "status": STATUSES[message.handler]}
