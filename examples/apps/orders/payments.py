"""The steps that call the payment provider at $PROVIDER. Each may run twice, so each sends its idempotency key."""

import json
import os
from contextlib import closing
from http.client import HTTPConnection

import isx

# This retries for a day while the provider is down.
PATIENT = isx.Retry(attempts=20_000, max_backoff=5)


def authorize(payment: str, amount: int) -> None:
    post("authorize", payment, amount)


def capture(payment: str, amount: int) -> None:
    post("capture", payment, amount)


def void(payment: str) -> None:
    post("void", payment, 0)


def post(action: str, payment: str, amount: int) -> None:
    body = json.dumps({"payment": payment, "amount": amount})
    with closing(HTTPConnection(os.environ["PROVIDER"], timeout=10)) as provider:
        provider.request("POST", f"/{action}", body, {"Idempotency-Key": isx.current_step().key})
        response = provider.getresponse()
        text = response.read().decode()
    if response.status == 402:
        raise isx.Refuse(text)
    if response.status != 200:
        # isx retries after any other error.
        raise ConnectionError(f"the provider answered {response.status}: {text}")
