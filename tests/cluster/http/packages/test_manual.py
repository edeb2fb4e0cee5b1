"""Runs the manual's Python and compiles its TypeScript. `test_projects.py` runs the tutorial."""

import sys
import threading
import types

import cluster
import isx
import pytest
from manual import blocks
from waiting import until

PAGES = ["README.md", "docs/build/clients.md", "clients/python/README.md", "clients/typescript/README.md"]
APP_PAGES = ["docs/build/workflows.md", "docs/build/changing-workflows.md", "docs/build/applications.md"]
WITHDRAW = """handler.withdraw.params.amount = { type = "integer", required = true }
handler.withdraw.reply.balance = { type = "integer" }"""


@pytest.fixture(scope="module")
def bank():
    with cluster.running(1, REPO=str(cluster.REPO)) as local, pytest.MonkeyPatch.context() as patch:
        patch.setenv("ISX_CONFIG", str(local.home / ".config/isx/contexts.toml"))
        patch.delenv("ISX_CONTEXT", raising=False)
        (local.home / "account.toml").write_text(blocks("README.md", "toml")[0] + WITHDRAW)
        local.sh("isxctl service create account --replicas 1 --schema account.toml --timeout 60s")
        local.sh("isxctl service set account --keep-history 1d --timeout 60s")
        yield local


def test_no_page_is_left_out():
    pages = [str(path.relative_to(cluster.REPO)) for path in cluster.REPO.glob("docs/**/*.md")]
    with_code = {page for page in pages if blocks(page, "(?:python|typescript)")}
    assert with_code <= {*PAGES, *APP_PAGES, "docs/start/app-tutorial.md", "docs/build/typescript-applications.md"}


def test_the_python_examples_run(bank, monkeypatch, capsys):
    workers, run = [], isx.Worker.run

    def run_in_background(worker):
        workers.append((worker, thread := threading.Thread(target=run, args=[worker])))
        thread.start()

    monkeypatch.setattr(isx.Worker, "run", run_in_background)
    accounts, names = isx.Client(timeout=60).service("account"), {}
    for key in "a", "b":
        accounts.put(key, {"balance": 100})
    try:
        for block in (block for page in PAGES for block in blocks(page, "python")):
            exec(compile(block, "<manual>", "exec"), names)
        assert capsys.readouterr().out.splitlines()[1:] == [
            "{'balance': 40}",
            "{'balance': 39}",
            "{'balance': 100}",
            "withdraw [('balance', 40, 39)]",
            "{'visits': 1}",
        ]
        for to in "b", "missing":
            accounts.invoke("a", "transfer", {"to": to, "amount": 9}, wait=60)
        until(lambda: [entity.document["balance"] for entity in accounts.list()] == [30, 139])
    finally:
        for worker, thread in workers:
            worker.stop()
            thread.join()


def run_pages(monkeypatch, *pages):
    """Their blocks are one module, in which dataclasses can look up their annotations."""
    module = types.ModuleType("page")
    monkeypatch.setitem(sys.modules, "page", module)
    for block in (block for page in pages for block in blocks(page, "python")):
        exec(compile(block, "<manual>", "exec"), vars(module))
    return module


def test_the_workflow_examples_run(monkeypatch, capsys):
    page = run_pages(monkeypatch, "docs/build/workflows.md", "docs/build/changing-workflows.md")
    assert capsys.readouterr().out == "cancelled: hotel\ncancelled: car\ncancelled: flight\n"
    with isx.testing.cluster(page.app) as test:
        assert test.client.start(page.total, "t", 200).result() == 10 + 2 * 90 + 3 * 100
        run = test.client.start(page.purchase, "p", "a book")
        run.signal("delivered")
        run.result()
        assert [entry["name"] for entry in run.journal() if entry["kind"] == "step"] == ["check_fraud", "charge"]


def test_the_application_example_passes_its_test(monkeypatch):
    run_pages(monkeypatch, "docs/build/applications.md").test_deposits_add_up()


def test_the_typescript_examples_compile(bank):
    for number, block in enumerate(block for page in PAGES for block in blocks(page, "typescript")):
        (bank.home / f"example{number}.ts").write_text(block)
    bank.sh("""isxctl client generate --lang typescript --package > schema.ts; echo '{"type":"module"}' > package.json
        mkdir node_modules; ln -s "$REPO/clients/typescript" node_modules/isx-client
        ln -s "$REPO/clients/typescript/node_modules/@types" node_modules
        tsc --noEmit --strict --skipLibCheck --module nodenext --target es2022 --lib es2023 --types node example*.ts""")
