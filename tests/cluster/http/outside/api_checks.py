"""Checks that schemathesis adds to its own."""
import json

import schemathesis

CONDITIONS = {"If-Match", "If-None-Match", "ifVersion", "Idempotency-Key", "isx-timeout-ms", "continue", "key", "begin", "document"}


@schemathesis.hook
def before_load_schema(ctx, raw_schema):
    """Random conditions get most requests refused before their bodies count, so only one service keeps them."""
    for path, operations in raw_schema["paths"].items():
        if not path.startswith("/v1/advertiser"):
            for operation in operations.values():
                operation["parameters"] = [each for each in operation["parameters"] if each["required"] or each["name"] not in CONDITIONS]


@schemathesis.check
def errors_have_an_outcome(ctx, response, case):
    """A 5xx is right while leaders die, if it says what became of the request. A 500 is a bug."""
    assert response.status_code != 500, response.text
    if response.status_code > 500:
        assert response.json().get("outcome") in ("not-applied", "unknown"), response.text


def is_tolerated_work(body: object) -> bool:
    """In a worker's request, null counts as absent, and an invalid commit is a failed attempt."""
    text = json.dumps(body, default=str)
    return '": null' in text or '"commit":' in text


@schemathesis.hook
def filter_failure(ctx, failure, case, response):
    """A server must ignore unknown headers. Schemathesis allows that too, except beside a header of type integer."""
    if "should have been rejected" in failure.message and case.path == "/v1/_work" and is_tolerated_work(case.body):
        return False
    return "in header - object with unexpected properties" not in failure.message
