import re
from pathlib import Path

import isx
import pytest
from public_api import current, facts

RELEASES = Path(__file__).parents[3] / "tests/compat/releases"


def test_released_names_and_signatures_remain():
    files, known = sorted(RELEASES.glob("*/python.txt")), set(current())
    assert files
    for file in files:
        broken = [line for line in file.with_name("broken.txt").read_text().splitlines() if not line.startswith("#")]
        lost = [fact for fact in file.read_text().splitlines() if fact not in known]
        assert [fact for fact in lost if not any(re.match(pattern, fact) for pattern in broken)] == [], file
    assert [name for name in isx.__all__ if not hasattr(isx, name)] == []


@pytest.mark.parametrize(
    ("method", "is_compatible"),
    [
        ("def get(self, key: str, limit: int = 1, *, stale: bool = False) -> int", True),
        ("def get(self, key: str, limit: int = 1, *, stale: bool) -> int", False),
        ("def get(self, name: str, limit: int = 1) -> int", False),
        ("def get(self, key: str, *, limit: int = 1) -> int", False),
        ("def get(self, key: str, limit: int = 2) -> int", False),
        ("def get(self, key: str, limit: int = 1) -> str", False),
        ("async def get(self, key: str, limit: int = 1) -> int", False),
        ("def _get(self, key: str, limit: int = 1) -> int", False),
    ],
)
def test_only_optional_additions_pass(method, is_compatible):
    def of(method):
        return set(facts([f"__all__ = ['A']\nclass A(Base): ...\nclass Base:\n {method}: ..."]))

    assert (of("def get(self, key: str, limit: int = 1) -> int") <= of(method)) == is_compatible
