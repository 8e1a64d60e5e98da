"""One server with its web interface, one worker, one browser for the whole session."""

import urllib.request

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from chromium import Chromium, executable
from shop import ACTIVITIES, QUEUE, WORKFLOWS
from support import Server, free_port
from support.long_suite import in_turn
from support.server import KEEPS_CONNECTIONS

IN_EVERY_GATE = ("test_codec_input.py", "test_login.py")
"""They guard against faults of access."""
OPTIONAL_FEATURES = ["--dynamic-config-value", "frontend.WorkflowPauseEnabled=true", "--dynamic-config-value", "nexusoperation.enableStandalone=true"]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Each page costs seconds in Chromium, so the gate runs every other test."""
    for number, item in enumerate(items):
        if item.path.name not in IN_EVERY_GATE:
            item.add_marker(in_turn(number, one_in=2))


@pytest.fixture(scope="session")
def ui_port() -> int:
    return free_port()


@pytest.fixture(scope="session")
def server(tmp_path_factory, ui_port):
    scratch = tmp_path_factory.mktemp("server")
    with Server(*KEEPS_CONNECTIONS, *OPTIONAL_FEATURES, "--ui-port", str(ui_port), "--search-attribute", "Colour=Keyword",
                data_dir=scratch / "data", log=scratch / "server.log", headless=False) as s:
        yield s


@pytest.fixture(scope="session")
def ui(server, ui_port) -> str:
    """Where the pages are."""
    return f"http://127.0.0.1:{ui_port}"


@pytest.fixture(scope="session")
async def client(server) -> Client:
    return await Client.connect(server.address)


@pytest.fixture(scope="session")
async def worker(client):
    async with Worker(client, task_queue=QUEUE, workflows=WORKFLOWS, activities=ACTIVITIES):
        yield


@pytest.fixture(scope="session")
def chromium():
    if not executable():
        pytest.fail("there is no Chromium; on Debian: apt-get install chromium, or set MAINSTAY_CHROMIUM")
    with Chromium() as started:
        yield started


@pytest.fixture
def browser(chromium):
    """The session's browser, whose pages are closed after each test."""
    yield chromium
    chromium.close_pages()


@pytest.fixture
def page(browser):
    """A tab of its own, which must not have complained in the end."""
    opened = browser.page()
    yield opened
    assert not opened.complaints


@pytest.fixture
def fetch(ui):
    """A page as a program gets it: status, headers and text."""

    def get(path: str, **headers):
        request = urllib.request.Request(ui + path, headers=headers)
        try:
            answer = urllib.request.urlopen(request, timeout=20)
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            return answer.status, answer.headers, answer.read().decode()

    return get
