"""Uses the console in headless Chromium, with all nodes and with one of three.

    console.py [FOLDER FOR SCREENSHOTS [SECONDS OF LOAD]]

The screenshots in docs/images have 600 seconds of load.
"""
import json
import re
import shutil
import sys

import cluster
from playwright.sync_api import expect, sync_playwright

expect.set_options(timeout=30_000)
LOAD_SECONDS = int(sys.argv[2]) if len(sys.argv) > 2 else 5
HOSTILE = "<img src=x onerror=alert(1)>/?#%41+&"
HUGE = 2**64 + 1
CAMPAIGN = {
    "name": "Spring sale",
    "budget": 25000,
    "channel": "tv",
    "tags": ["outdoor", "family"],
    "targets": {"clicks": 40000, "conversion": 0.035},
    "profiles": [{"key": "p-1", "reach": 52000}, {"key": "p-2", "reach": 18500, "locked": True}],
}
ACCOUNT = """
service = "account"
fields.n.type = "json"
handler.deposit = { create = true, attempts = 1, timeout = "5m" }
handler.transfer = { create = true, backoff = "1h", max_backoff = "1h" }
"""


def look(page, name):
    for width in (390, 1360):
        for scheme in ("dark", "light"):
            page.set_viewport_size({"width": width, "height": 768})
            page.emulate_media(color_scheme=scheme)
            page.evaluate("scrollTo(0, 0); new Promise(requestAnimationFrame)")
            assert page.evaluate("document.documentElement.scrollWidth") <= width, f"{name} is wider than {width}"
            if width > 1000:
                cut = "[...document.querySelectorAll('.wrapped')].some((t) => t.offsetWidth > t.parentNode.clientWidth)"
                assert not page.evaluate(cut), f"{name} has columns out of sight"
            for folder in sys.argv[1:2]:
                page.screenshot(path=f"{folder}/{name}-{width}-{scheme}.png", full_page=True)


def shows(page, part, text):
    expect(page.locator(part)).to_contain_text(text)


def enter(page, field, text):
    page.fill(field, text)
    page.press(field, "Enter")


def put(local, key, document):
    local.sh(f"isxctl campaign put '{key}' --data '{json.dumps(document)}' --wait children")


def fill(local):
    local.apply_schemas()
    put(local, "c-1001", CAMPAIGN)
    for week in range(2, 19):
        channel = ("tv", "radio", "web")[week % 3]
        put(local, f"c-{1000 + week}", {"name": f"Offers of week {week}", "budget": 750 * week, "channel": channel})
    local.sh("isxctl service create event --presplit 5")
    bench = "isxctl bench --service event --keys 100 --warmup 0s"
    local.sh(f"{bench} --workload mix --rate 20 --duration {LOAD_SECONDS + 90}s > /dev/null 2>&1 & echo $! > load")
    for rate in (20, 50, 90, 60, 30):
        local.sh(f"{bench} --workload get --rate {rate} --duration {LOAD_SECONDS // 5}s")


def check_charts(page, local):
    expect(page.locator("#charts path.write.tail")).to_have_attribute("d", re.compile("^M"))
    expect(page.get_by_text("campaign.by-channel")).to_be_hidden()
    look(page, "console")
    local.sh("kill $(cat load)")
    page.hover(".chart >> nth=0")
    expect(page.locator(".marker")).to_be_attached()
    page.click("#indexes summary")
    expect(page.get_by_text("campaign.by-channel")).to_be_visible()
    page.click("[data-shard=s-2]")
    shows(page, "#shard", "led by n")


def check_service(page, local):
    page.click("nav >> text=campaign")
    shows(page, "#schema", "[pool.budget]")
    shows(page, "#feed", "Following campaign")
    local.sh("for n in 2 3 7; do isxctl campaign patch c-100$n --set status=ended; done")
    shows(page, "#changes", "c-1007")
    shows(page, "#entities tr:has-text('c-1007')", "ended")
    look(page, "console-service")
    page.click("text=Next page")
    shows(page, "#entities", "c-1018")
    enter(page, "#where", "channel=radio")
    expect(page.locator("#entities td a")).to_have_count(5)
    enter(page, "#where", "nonsense")
    expect(page.locator("#entities .warn")).to_be_visible()


def check_text_stays_text(page, local):
    enter(page, "#query", "campaign")
    enter(page, "#prefix", "<")
    shows(page, "#feed", "Following campaign/<")
    page.dblclick("#toggle")
    shows(page, "#feed", "Following campaign/<")
    document = {"name": HOSTILE, "note": [HUGE, {}, [], {'a":': "],\\"}]}
    put(local, HOSTILE, document)
    shows(page, "#entities", str(HUGE))
    assert page.locator("img").count() == 0
    page.click("#changes a")
    shown = json.loads(page.inner_text("#document pre"))
    assert {name: shown[name] for name in document} == document, shown
    assert page.locator("img").count() == 0
    local.sh(f"isxctl campaign delete '{HOSTILE}' --yes")
    shows(page, "#version", "not found")
    shows(page, "#history", "delete")
    shows(page, "#history", "isxctl service set campaign --keep-history")


def check_entity(page, local):
    enter(page, "#query", "c-100")
    shows(page, "#results", "Spring sale")
    look(page, "console-search")
    enter(page, "#query", "campaign/c-1001")
    shows(page, "#sums", "70,500")
    local.sh("""isxctl activity reserve profile/p-1 campaign/c-1001 --resource budget --amount 11200
                isxctl activity confirm profile/p-1 campaign/c-1001 1
                isxctl activity reserve profile/p-2 campaign/c-1001 --resource budget --amount 4500""")
    shows(page, "#pools", "confirmed11,200reserved4,500available9,300")
    local.sh("isxctl campaign patch c-1001 --set status=paused --set paused_because=rain --wait children")
    shows(page, "#document", "the profile is locked")
    shows(page, "#history", "from profile/p-2")
    shows(page, "#related", "Children: profiles")
    look(page, "console-entity")


def work(page, token, body):
    headers = {"authorization": f"Bearer {token}"}
    answer = page.request.post(page.url.split("/console")[0] + "/v1/_work", headers=headers, data=body)
    assert answer.ok, answer.text()
    return answer.json()


def pull(page, token, handler):
    (task,) = work(page, token, {"handlers": [f"account.{handler}"], "maxTasks": 1, "waitSeconds": 20})["tasks"]
    return task


def finish(page, token, task, **outcome):
    result = {name: task["messages"][0][name] for name in ("id", "attempt")} | outcome
    work(page, token, {"results": [{"entity": task["entity"], "version": task["version"], "messages": [result]}]})


def use_token(page, token):
    page.click("#token:text('Use a token')")
    enter(page, "dialog input", token)


def check_handlers(page, local):
    (local.home / "account.toml").write_text(ACCOUNT)
    data = json.dumps({"<img>": HUGE})
    local.sh(f"""isxctl service create account --schema account.toml; isxctl service set account --keep-history 30d
                 isxctl entity account call '{HOSTILE}' deposit --data '{data}' --no-wait""")
    page.click("nav >> text=account")
    shows(page, "#handlers", "no worker")
    page.click("#handlers a[href$=waiting]")
    shows(page, "#list", '{"<img>":')
    shows(page, "#list", str(HUGE))

    writer, admin = (local.sh(f"isxctl token create --http --role {role}") for role in ("writer", "admin"))
    task = pull(page, writer, "deposit")
    page.click(".tabs >> text=Running")
    shows(page, "#list .pill", "running")
    finish(page, writer, task, error=HOSTILE + "x" * 500)
    local.sh("""isxctl entity account call a-17 transfer --data '{"to":"a-4","amount":120}' --no-wait""")
    finish(page, writer, pull(page, writer, "transfer"), error="TimeoutError: the bank did not answer within 5 s")
    page.click(".tabs >> text=Failing")
    shows(page, "#list", "the bank did not answer")
    local.sh("isxctl campaign send c-1002 --to account/a-9 --action deposit")
    finish(page, writer, pull(page, writer, "deposit"), error="KeyError: 'amount'\n  in deposit, bank.py line 14")

    page.click("nav >> text=Overview")
    shows(page, "#findings", "account.deposit has 2 parked messages")
    shows(page, "#verdict", local.json("health")["health"])
    shows(page, "#messages", "2 parked")
    look(page, "console-handlers")
    page.click("#handlers b.bad")
    shows(page, "#caller", "(viewer), so some actions are hidden")
    expect(page.locator("#list button")).to_have_count(0)
    use_token(page, "wrong")
    shows(page, "#list", "does not know the token")
    page.click("#token:text('Forget the token')")
    use_token(page, writer)
    expect(page.locator("#list button")).to_have_text(["Retry", "Cancel", "Retry"])
    page.click("#token:text('Forget the token')")
    use_token(page, admin)
    expect(page.locator("#list button")).to_have_text(["Retry", "Cancel", "Retry", "Skip"])
    look(page, "console-parked")

    page.click("#list button:text('Cancel')")
    shows(page, "dialog", HOSTILE)
    look(page, "console-dialog")
    page.click("dialog >> text=Back")
    page.click("#list button:text('Skip')")
    page.click("dialog >> text=Skip message")
    shows(page, "#outcome", "skipped")
    expect(page.locator("#list button")).to_have_text(["Retry", "Cancel"])
    page.click("#list td a")
    shows(page, "#timeline", HOSTILE)
    look(page, "console-inbox")

    # The call is handled while the dialog is open, so cancelling it must not claim success.
    page.click("#list button:text('Retry')")
    shows(page, "#outcome", "queued for a new attempt")
    page.click("#list button:text('Cancel')")
    finish(page, writer, pull(page, writer, "deposit"), commit={"put": {"n": {"<img>": HUGE}}}, reply=HOSTILE)
    page.click("dialog >> text=Cancel message")
    shows(page, "#outcome", "its handler has already replied")
    shows(page, "#timeline ins", str(HUGE))
    local.sh(f"isxctl entity account delete '{HOSTILE}' --yes")
    shows(page, "#version", "not found")
    shows(page, "#timeline del", str(HUGE))
    page.click("#timeline a:text('version') >> nth=0")
    shows(page, "#old", str(HUGE))
    assert page.locator("img").count() == 0

    enter(page, "#query", "campaign")
    page.click(".tabs >> text=Parked at senders")
    shows(page, "#list", "the profile is locked")
    local.sh("isxctl activity park campaign/c-1001 profile/p-2 --because 'p-2 is being checked'")
    shows(page, "#list", "Sending was stopped")
    look(page, "console-messages")
    page.click("#list button:text('Resume')")
    shows(page, "#outcome", "sending has resumed")
    page.click("#list tr:has-text('profile is locked') button:text('Drop')")
    enter(page, "dialog input", "the profile stays active")
    shows(page, "#outcome", "dropped")
    local.sh("""isxctl campaign patch c-1001 --set status=active --wait children
                isxctl campaign patch c-1001 --set status=paused --wait children""")


def check_timeline(page, local):
    shutil.copytree(cluster.REPO / "examples/apps/orders", local.home / "orders", ignore=shutil.ignore_patterns(".*"))
    local.sh(f"""cd orders; '{sys.executable}' shop.py apply
                 for service in warehouse shop-order; do isxctl service set $service --keep-history 30d; done""")
    # The eighth order exceeds the limit of its card.
    order = local.sh(f"cd orders; '{sys.executable}' orders.py").splitlines()[7].split()[0]
    page.goto(f"{page.url.split('#')[0]}#shop-order/{order}")
    shows(page, "#timeline", '"running" → "failed"')
    look(page, "console-timeline")
    page.click("#timeline dd div:has(b:text-is('reserve')) a >> nth=0")
    shows(page, "h1", "warehouse")
    shows(page, "#timeline .linked", "reserve")
    look(page, "console-linked")
    page.click("#timeline .linked .title a >> nth=0")
    shows(page, "h1", "shop-order")
    shows(page, "#timeline .linked", "reserve to warehouse/")

    local.sh("""isxctl entity account put long --data '{}'; isxctl entity account put short --data '{}'
                isxctl entity account send long --to account/short --action merge --data '{"n":1}'
                for n in $(seq 30); do isxctl entity account put long --data "{\\"n\\":$n.50}"; done""")
    enter(page, "#query", "account/long")
    shows(page, "#timeline li >> nth=0", "29.50 → 30.50")
    page.click("text=Older")
    shows(page, "#timeline li >> nth=-1", "version 1 ")
    look(page, "console-older")
    page.click("#timeline dd a")
    shows(page, "#timeline .linked", "from account/long")
    page.click("#timeline .linked .title a >> nth=0")
    shows(page, "#timeline .linked", "merge to account/short")


def check_runs(page, local):
    enter(page, "#query", "  shop-order ")
    page.click("#states >> text=failed")
    shows(page, "#entities", "failed")
    expect(page.locator("#entities")).not_to_contain_text("completed")
    page.click("#entities td a >> nth=0")
    shows(page, "#run .pill", "failed")
    shows(page, "#steps", "reserve")
    expect(page.locator("#run button")).to_have_text(["Retry run", "Forget the token"])
    look(page, "console-run")

    (local.home / "review.toml").write_text('service = "review"\n[workflow]\n')
    local.sh("isxctl service create review --schema review.toml; isxctl workflow start review r-1")
    enter(page, "#query", "review/r-1")
    shows(page, "#run", "waits for a worker, and none is running")
    expect(page.locator("#list button")).to_have_text(["Cancel run"])
    page.click("#run button:text('Cancel run')")
    page.click("dialog button:text('Cancel run')")
    shows(page, "#run-outcome", "asked to stop")
    shows(page, "#steps table", "cancel")

    page.click("#holder a")
    shows(page, "#found-shard", "review, from the start")
    page.goto(f"{page.url.split('#')[0]}#nothing")
    shows(page, "#schema", "there is no service `nothing`")


def check_long_changes(page, local):
    for mark in "ab":
        fields = {f"f{number}": mark for number in range(40)} | {"text": "x" * 900 + f"-{mark}-" + "y" * 900}
        local.sh(f"isxctl entity account put wide --data '{json.dumps({'n': fields})}'")
    enter(page, "#query", "account/wide")
    shows(page, "#timeline li >> nth=0", "x-b-y")
    expect(page.locator("#timeline li >> nth=0").locator("ins")).to_have_count(41)


def check_drain(page, local):
    page.click("nav >> text=Overview")
    local.sh("isxctl node drain n3 --yes")
    shows(page, "#nodes tr:has-text('n3')", "drained")
    shows(page, "#ops", "done")
    local.sh("isxctl node undrain n3 --yes")
    shows(page, "#nodes tr:has-text('n3')", "active")


def check_trouble(page, local):
    page.click("nav >> text=Overview")
    shows(page, "#messages", "the profile is locked")
    local.sh("isxctl shard freeze s-5 --for 1h; isxctl shard merge s-4 s-5 --yes --no-wait")
    shows(page, "#ops", "s-5 is frozen isxctl shard thaw s-5")
    page.focus("[data-shard=s-5]")
    shows(page, "#shard", "frozen")
    shows(page, "#shard", "led by n")
    look(page, "console-findings")

    page.click("nav >> text=campaign")
    shows(page, "#feed", "Following campaign")
    local.sh("isxctl dev kill n2; isxctl dev kill n3")
    shows(page, "#feed", "Stalled")
    page.context.clear_cookies()
    shows(page, "#verdict", "The login has ended")
    page.reload()
    shows(page, "body", "You are not logged in")
    page.goto(local.sh("isxctl console"))
    shows(page, "#verdict", "Health: CRITICAL")
    shows(page, "#findings", "n3 does not answer")
    shows(page, "#ops", "The directory does not answer")
    look(page, "console-alone")

    local.sh("isxctl dev kill n1")
    shows(page, "#verdict", "This node does not answer")


with cluster.running() as local, sync_playwright() as playwright:
    page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page(ignore_https_errors=True)
    fill(local)
    errors = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", lambda line: line.type == "error" and errors.append(line.text))
    page.goto(local.sh("isxctl console n1"))
    assert "login" not in page.url
    for address in (f"{page.url}/", page.url.removesuffix("console")):
        page.goto(address)
        shows(page, "#verdict", "Health: OK")
    for check in (check_charts, check_service, check_text_stays_text, check_entity):
        check(page, local)
    for check in (check_handlers, check_timeline, check_runs, check_long_changes, check_drain, check_trouble):
        check(page, local)
    assert all("Failed to load" in error for error in errors), errors
