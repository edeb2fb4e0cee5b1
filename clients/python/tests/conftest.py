import pytest
from mocks import Node


@pytest.fixture(autouse=True)
def isolated(monkeypatch, tmp_path):
    monkeypatch.setenv("ISX_CONFIG", str(tmp_path / "contexts.toml"))
    monkeypatch.delenv("ISX_CONTEXT", raising=False)
    yield
    while Node.running:
        Node.running.pop().stop()
