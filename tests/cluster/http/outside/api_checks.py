"""Checks that schemathesis adds to its own."""
import schemathesis


@schemathesis.check
def errors_have_an_outcome(ctx, response, case):
    """A 5xx is right while leaders die, if it says what became of the request. A 500 is a bug."""
    assert response.status_code != 500, response.text
    if response.status_code > 500:
        assert response.json().get("outcome") in ("not-applied", "unknown"), response.text
