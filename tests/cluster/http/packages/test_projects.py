"""Each package is installed into a project outside the repository."""

import code
import json
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import cluster
import isx
import pytest
from waiting import until


def test_the_bank_and_python_types(local):
    assert local.sh('ISX_PACKAGE=$(ls "$DIST"/isx*.whl) bank/run').endswith("total before: 800, after: 800")
    output = local.sh("""cd bank; bank() { .venv/bin/python bank.py "$@"; }
        bank open a 50; bank transfer a b 30; bank open b 0
        bank transfer a b 30 --id 1; bank transfer a b 30 --id 1; bank balances""")
    assert output.split()[:7] == ["refunded", "paid", "paid", "a", "20", "b", "30"]
    local.sh('cd bank; cp "$HERE/typed.py" .; mypy --strict *.py ../mirror/*.py; .venv/bin/python typed.py')


def test_the_order_workflow_and_handler_types(local):
    local.sh("isxctl service create shop-order; isxctl service set shop-order --keep-history 1h")
    lines = local.sh('ISX_PACKAGE=$(ls "$DIST"/isx*.whl) orders/run').splitlines()
    outcomes = ["paid 50"] * 6 + [
        "paid 501, approved by Ada",
        "compensated: step authorize failed: card declined",
        "compensated: warehouse/.*west: the reservation is declined.*",
        "compensated: the signal approve did not arrive in time",
    ]
    for line, outcome in zip(lines[:13], outcomes + ["14 sold, 0 reserved"] * 3, strict=True):
        assert re.fullmatch(rf"\S+ +{outcome}", line), lines
    assert lines[13:] == ["charges: 7 captured, 3 voided"]
    beginning = ["start by operator.* data +{.input.:{.amount.:(1001|501),"]
    beginning += ["sent +reserve to warehouse/"] * 3 + ["decided from warehouse/.*reserved"] * 3
    ending = ["sent +cancel to warehouse/"] * 3 + ["step void", 'state "running" -> "failed"']
    declined = [
        *beginning,
        "step authorize",
        '"error":"card declined"',
        *ending,
        "step authorize failed: card declined",
    ]
    timed_out = [*beginning, "step authorize", "wait approve", "time, begin void", *ending, "did not arrive in time"]
    for line, story in [(lines[7], declined), (lines[9], timed_out)]:
        timeline = local.sh(f"isxctl entity shop-order history {line.split()[0]} --diff")
        assert re.search(".*".join(story), timeline, re.DOTALL), timeline
    local.sh("""cd orders; isxctl client generate --lang python --package > schema.py
        cp "$HERE/typed_handlers.py" .; mypy --strict schema.py typed_handlers.py""")


def test_the_rate_limiter(local):
    local.sh('cd patterns; npm install --no-save --no-audit --no-fund "$DIST"/*.tgz; npm test')


def test_the_ad_service_and_typescript_types(local, client, wrong_credentials):
    local.sh('cp "$HERE/typed.ts" ads')
    env = local.env | {"PORT": "0", "ISX_PACKAGE": local.sh('ls "$DIST"/*.tgz')}
    with subprocess.Popen([local.home / "ads/run"], env=env, stdout=subprocess.PIPE, text=True) as server:
        try:
            line = server.stdout.readline()
            assert line.startswith("Listening"), line + server.stdout.read()

            def call(path, method="POST"):
                return json.loads(local.sh(f"curl -sS --fail-with-body -X {method} {line.split()[-1]}{path}"))

            query = {"topic": "hiking", "status": "active"}
            until(lambda: len(list(client.service("ad").list(where=query))) == 2)
            with ThreadPoolExecutor(6) as threads:
                shown = sorted(threads.map(call, ["/show/hiking"] * 6), key=lambda ad: ad["ad"])
            assert [ad["ad"] for ad in shown] == ["boots"] * 2 + ["tents"] * 4
            assert [call(shown[0]["click"])["state"] for _ in range(2)] == ["confirmed", "duplicate"]
            report = call("/report/boots", "GET")
            assert (report["clicks"], report["budget"]["confirmed"]) == (1, 25)
            assert call("/reset/boots")["budget"]["confirmed"] == 0
            assert "boots: active, clicks 1\n" in server.stdout
            ads = client.service("ad")
            ads.patch("boots", {"ends_at": "2020-01-01T00:00:00Z"})
            assert "boots: ended, clicks 1\n" in server.stdout
            ends_at = datetime.fromisoformat(call("/extend/boots")["ends_at"])
            assert ads.get("boots").document["status"] == "active"
            timers = {timer.name: timer for timer in ads.timers("boots")}
            assert (timers["end"].next, timers["new_day"].cron) == (ends_at, "0 0 * * *")
            with pytest.raises(isx.Refused, match="no end date"):
                ads.invoke("tents", "extend", {"days": 1})
            # The daily timer sends this message.
            assert call(shown[2]["click"])["state"] == "confirmed"
            ads.commit("tents", isx.Commit().set_timer("early", after=0, action="new_day"))
            until(lambda: ads.details("tents").pools["budget"].confirmed == 0)
        finally:
            server.terminate()
    assert server.returncode == 0
    local.sh(f"node ads/dist/typed.js {shlex.quote(json.dumps(wrong_credentials))}")


def test_the_tutorial_prints_what_it_shows(local, client, monkeypatch, capsys):
    page = (cluster.REPO / "docs/start/app-tutorial.md").read_text()
    console, printed = code.InteractiveConsole(), None
    for fence, text in re.findall(r"^```(.*?)\n(.*?)^```", page, re.DOTALL | re.MULTILINE):
        match fence:
            case "toml":
                (local.home / text.split()[1]).write_text(text)
            case 'sh no-run="run by .ci/clients"':
                printed = local.sh(text) + "\n"
                monkeypatch.syspath_prepend(local.home)
            case "python" if re.match(r"# \w+\.py\n", text):
                (local.home / text.split()[1]).write_text(text)
            case "text" if printed:
                assert printed.endswith(text), printed
            case "python":
                printed = None
                if "where=" in text:
                    until(lambda: client.service("order").messages("o-1")["pending"] == 0)
                for line in text.splitlines():
                    console.push(line)
            case "text":
                output, errors = capsys.readouterr()
                # The prompt echoes the result of a bare write.
                assert (errors, re.sub(r"(?m)^Written\(.*\n", "", output)) == ("", text)
            case _:
                assert fence in ('sh no-run="installs packages"', 'sh no-run="the test has its own cluster"')
