"""Fixtures of the tests of the status page: a simulated node and a browser."""

import json
import shutil
import socket
import urllib.request

import pytest
from selenium import webdriver

from support.sim.node import node

__all__ = ["node"]


@pytest.fixture(scope="session")
def browser(tmp_path_factory):
    """Debian's Chromium."""
    options = webdriver.ChromeOptions()
    options.binary_location = shutil.which("chromium")
    for argument in ("headless", "no-sandbox", "disable-gpu", "disable-dev-shm-usage", "disable-background-networking",
                     "disable-component-update", "disable-sync", "no-first-run", "hide-scrollbars",
                     f"user-data-dir={tmp_path_factory.mktemp('chromium')}"):
        options.add_argument(f"--{argument}")
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    driver = webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver")))
    driver.set_window_size(1280, 900)
    yield driver
    driver.quit()


@pytest.fixture
def serve(node, browser):
    """Starts a node and opens its page: serve("dgx-h100", 8, config=…) returns the plugin."""
    # This socket reserves the port. It does not listen, so the plugin can still use the port.
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    port = reserved.getsockname()[1]

    def start(profile="dgx-h100", capacity=8, resource="nvidia.com/gpu", **plugin):
        if not node.root.exists():
            node.up(profile)
        node.start_kubelet()
        started = node.start_plugin(f"--listen-address=127.0.0.1:{port}", listen=False, **plugin)
        started.url = f"http://127.0.0.1:{port}/"
        started.status = lambda: json.load(urllib.request.urlopen(started.url + "status.json"))
        node.wait_for(resource, capacity=capacity, allocatable=capacity)
        node.await_events()
        browser.get(started.url)
        return started

    with reserved:
        yield start
    browser.get("about:blank")
    # This includes violations of the strict Content-Security-Policy.
    assert browser.get_log("browser") == []
