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


def look(page, name):
    for width in (390, 1280):
        for scheme in ("dark", "light"):
            page.set_viewport_size({"width": width, "height": 800})
            page.emulate_media(color_scheme=scheme)
            page.evaluate("scrollTo(0, 0); new Promise(requestAnimationFrame)")
            assert page.evaluate("document.documentElement.scrollWidth") <= width, f"{name} is wider than {width}"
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


def check_handlers(page, local):
    (local.home / "account.toml").write_text('service = "account"\nhandler.deposit.create = true\n')
    data = json.dumps({"<img>": HUGE})
    local.sh(f"""isxctl service create account --schema account.toml
                 isxctl entity account call '{HOSTILE}' deposit --data '{data}' --no-wait""")
    page.click("nav >> text=account")
    shows(page, "#handlers", "no worker")
    look(page, "console-handlers")
    enter(page, "#query", f"account/{HOSTILE}")
    shows(page, "#related", '{"<img>":')
    assert page.locator("img").count() == 0


def check_trouble(page, local):
    page.click("nav >> text=Overview")
    shows(page, "#messages", "the profile is locked")
    local.sh("isxctl shard freeze s-5 --for 1h; isxctl shard merge s-4 s-5 --yes --no-wait")
    shows(page, "#ops", "s-5")
    look(page, "console-findings")

    page.click("nav >> text=campaign")
    shows(page, "#feed", "Following campaign")
    local.sh("isxctl dev kill n2; isxctl dev kill n3")
    shows(page, "#feed", "Stalled")
    page.context.clear_cookies()
    shows(page, "#verdict", "The login has ended")
    page.goto(local.sh("isxctl console"))
    shows(page, "#verdict", "Shards are unavailable")
    shows(page, "#findings", "n2, n3")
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
        shows(page, "#verdict", "All shards serve")
    for check in (check_charts, check_service, check_text_stays_text, check_entity, check_handlers, check_trouble):
        check(page, local)
    assert all("Failed to load" in error for error in errors), errors
