"""People log in, see what they may do, and are led out when their credentials end."""

import asyncio
import uuid
from collections.abc import Iterator
from getpass import getuser

import pytest
from chromium import Chromium, Page
from guarded import Guarded, guarded
from shop import QUEUE, Stocktaking
from test_accessibility import CONTRAST, nameless

LIST = "/namespaces/default/workflows"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    with guarded(tmp_path_factory.mktemp("guarded")) as site:
        yield site


@pytest.fixture(scope="module")
async def run(site: Guarded) -> str:
    """The address of a run that waits."""
    client = await site.client(site.key("starter", "default:write"))
    started = await client.start_workflow(Stocktaking.run, id="stocktaking-west", task_queue=QUEUE)
    return f"{LIST}/{started.id}/{started.first_execution_run_id}"


@pytest.fixture
def tab(browser: Chromium) -> Page:
    """A browser that nobody has logged in with."""
    return browser.page()


def log_in(page: Page, site: Guarded, key: str, at: str = LIST) -> Page:
    page.go(site.ui + at)
    page.type("input[name=key]", key)
    page.leaves(lambda: page.press("Enter"))
    return page


async def test_a_key_leads_back_to_where_one_was_going(site: Guarded, run: str, tab: Page) -> None:
    key = site.key(f"ada-{uuid.uuid4().hex[:6]}", "default:write")

    def logs_in():
        tab.go(f"{site.ui}{run}?view=full")
        assert tab.js("location.pathname") == "/login" and tab.text("h1") == "Log in"
        assert not tab.text("nav"), "there is nothing to go to yet"
        tab.type("input[name=key]", "mainstay_oops")
        tab.leaves(lambda: tab.press("Enter"))
        assert "it is truncated" in tab.text("[role=alert]")
        tab.type("input[name=key]", f" {key} ")
        tab.leaves(lambda: tab.click("button", "Log in"))
        assert tab.js("location.pathname + location.search") == f"{run}?view=full"
        assert "ada-" in tab.text("header .who")
        session = next(cookie for cookie in tab("Network.getCookies")["cookies"] if "session" in cookie["name"])
        assert session["httpOnly"] and session["sameSite"] == "Lax" and key not in session["value"]
        assert tab.js("document.cookie.includes('session')") is False
        tab.leaves(lambda: tab.click("button", "Log out"))
        assert tab.js("location.pathname") == "/login"
        assert tab.go(site.ui + LIST).js("location.pathname") == "/login"

    await asyncio.to_thread(logs_in)


async def test_who_may_only_look_sees_every_page_and_grey_buttons(site: Guarded, run: str, tab: Page) -> None:
    key = site.key(f"eva-{uuid.uuid4().hex[:6]}", "default:read")

    def looks():
        log_in(tab, site, key, run)
        buttons = tab.js("[...document.querySelectorAll('.actions button')].map(it => [it.innerText, it.disabled, it.title])")
        # A fork only reads this namespace.
        buttons.remove(["Fork", False, ""])
        assert len(buttons) == 8 and all(off and why == "needs the role write in default" for _, off, why in buttons), buttons
        assert tab.text(".lack") == "Disabled: needs the role write in default."
        assert tab.count("#terminate") == 0, "there is no form behind a grey button"
        below = "/namespaces/default"
        for path in ["/", LIST, f"{run}/relations", f"{run}/queries", f"{below}/schedules", f"{below}/new-schedule", f"{below}/batches",
                     f"{below}/task-queues", f"{below}/task-queues/{QUEUE}", "/namespaces", below]:
            tab.go(site.ui + path)
            assert tab.count(".problem") == 0, (path, tab.text("main"))
            assert tab.js("[...document.querySelectorAll('form[method=post]:not(.who) button:not([type=button])')].every(it => it.disabled || it.closest('#fork'))"), path
        assert "Cluster" not in tab.text("nav")
        tab.go(site.ui + run)
        tab.click(".actions button", "Fork")
        tab.js("document.querySelector('#fork input[name=event]').value = 2")
        tab.type("#fork input[name=namespace]", "other")
        tab.leaves(lambda: tab.click("#fork .primary"))
        assert "admin" in tab.text(".problem")

    await asyncio.to_thread(looks)


async def test_a_refusal_says_who_and_what(site: Guarded, tab: Page) -> None:
    key = site.key(f"bob-{uuid.uuid4().hex[:6]}", "other:read")

    def asks():
        log_in(tab, site, key)
        assert tab.text("h1") == "Permission denied"
        assert "no role in default; ListWorkflowExecutions needs read" in tab.text(".problem")
        assert "other:read" in tab.text(".problem") and "Log in as another user" in tab.text(".problem")

    await asyncio.to_thread(asks)


async def test_a_link_logs_in_once_as_who_made_it(site: Guarded, browser: Chromium, tab: Page) -> None:
    link = site.command("ui", "login")
    assert link.startswith(f"{site.ui}/login/link?secret=")

    def opens():
        assert tab.go(link).text("h1") == f"Log in as {getuser()}?"
        tab.leaves(lambda: tab.click("button", "Log in"))
        assert getuser() in tab.text("header .who") and tab.text("h1") == "Recent workflows"
        assert tab.go(f"{site.ui}/cluster").text("h1") == "Cluster"
        assert "already used" in browser.page().go(link).text(".problem")

    await asyncio.to_thread(opens)


async def test_a_login_system_says_who_it_is_and_rules_say_what_for(site: Guarded, run: str, browser: Chromium) -> None:
    def logs_in():
        ada, eve = browser.page(), browser.page()
        for page, name in ((ada, "ada"), (eve, "eve")):
            page.go(site.ui + run)
            page.leaves(lambda page=page: page.click("a", "Log in with 127.0.0.1"))
            page.type("input[name=name]", name)
            page.leaves(lambda page=page: page.press("Enter"))
        assert ada.js("location.pathname") == run and "ada" in ada.text("header .who")
        assert not ada.js("document.querySelector('.actions button').disabled")
        assert "gives you no role" in eve.text(".problem") and eve.count("header .who") == 0
        # Who comes back without having logged in, and who comes back again.
        gone = browser.page().go(site.ui + run)
        gone.leaves(lambda: gone.click("a", "Log in with"))
        gone.leaves(lambda: gone.click("button", "Go on"))
        assert "did not log you in" in gone.text(".problem")
        assert "already completed" in ada.go(f"{site.ui}/login/return?state=x&code=y").text(".problem")

    await asyncio.to_thread(logs_in)


async def test_an_open_page_leads_out_when_its_key_ends(site: Guarded, run: str, tab: Page) -> None:
    name = f"guest-{uuid.uuid4().hex[:6]}"
    key = site.key(name, "default:read")

    def ends():
        log_in(tab, site, key, run)
        tab.until("!document.getElementById('live').hidden")
        site.command("auth", "key", "revoke", name)
        tab.until("location.pathname === '/login'", within_s=15)
        assert tab.js("new URLSearchParams(location.search).get('to')") == run

    await asyncio.to_thread(ends)


async def test_pages_about_logins_are_for_everybody(site: Guarded, run: str, browser: Chromium) -> None:
    reads = site.key(f"fay-{uuid.uuid4().hex[:6]}", "default:read")

    def looks():
        for dark in (False, True):
            page = browser.page(width=360, height=740, dark=dark, mobile=True)
            page.go(site.ui + "/login")
            for address in ("/login", run, "/namespaces/other/workflows"):
                if address == run:
                    log_in(page, site, reads, run)
                page.go(site.ui + address)
                assert nameless(page) == [] and page.count("h1") == 1, address
                assert page.js(CONTRAST) == [], (address, dark)
                assert page.js("document.documentElement.scrollWidth") <= 360, address
        plain = browser.page(scripts=False)
        log_in(plain, site, reads, run)
        assert "fay-" in plain.text("header .who"), "it needs no scripts"

    await asyncio.to_thread(looks)
