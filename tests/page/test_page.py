"""The status page in a real browser."""

import importlib.resources
import urllib.request

from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from support.sim.node import GPU, LASTING, eventually

AXE = importlib.resources.files("axe_core_python").joinpath("axe.min.js").read_text()


def text(browser, selector="main"):
    return browser.find_element(By.CSS_SELECTOR, selector).text


def problems(browser):
    """Problems that axe finds: missing names and roles, too little contrast and so on."""
    browser.execute_script(AXE)
    found = browser.execute_async_script("axe.run().then(arguments[0])")
    return [(each["id"], [node["html"][:200] for node in each["nodes"]]) for each in found["violations"]]


def test_a_fault_appears_live_and_says_what_to_do(node, serve, browser):
    plugin = serve(config=LASTING, env={"NODE_NAME": "gpu-17"})
    assert text(browser, "#node") == "gpu-17"
    assert text(browser, "h1") == "8 GPUs, 8 healthy, 8 free."
    assert "NUMA node 1" in text(browser)
    held = node.allocate(2, pod="trainer-0")["devices"]
    eventually(lambda: text(browser).count("trainer-0") == 2, "its two GPUs name the pod", pause=0.2)
    eventually(lambda: len(browser.find_elements(By.CSS_SELECTOR, "svg path")) == 28, "each pair of GPUs is linked",
               pause=0.2)

    tile = browser.find_element(By.ID, "t5")
    tile.send_keys(Keys.ENTER)
    assert "no pod" in text(browser, "#g5")
    node.xid(5, 48)
    eventually(lambda: "GPU 5 needs a reset." in text(browser, "h1"), "the fault appears", pause=0.2)
    assert "XID 48" in text(browser, "#g5"), "its details are still open"
    assert browser.title == f"gpu-17: 8 GPUs, 7 healthy, {5 + (node.uuid(5) in held)} free. GPU 5 needs a reset."
    browser.switch_to.active_element.send_keys(Keys.ESCAPE)
    assert not browser.find_element(By.ID, "g5").is_displayed()
    assert browser.switch_to.active_element == tile
    assert "What to do: " in text(browser, ".todo") and "XID 48" in text(browser, ".changes")

    assert len(urllib.request.urlopen(plugin.url).read()) < 100_000
    assert not browser.get_log("browser")
    plugin.stop()
    eventually(lambda: "No answer since" in text(browser, "#lost"), "the page says that it is old", pause=0.2)
    browser.get("about:blank")
    browser.get_log("browser")  # Chromium reports that the server is gone


def test_everybody_can_use_it(node, serve, browser):
    node.up("dgx-h100")
    node.partition(0, "3g.40gb,1g.10gb*4")
    serve(capacity=7, config=LASTING | {"flags": {"migStrategy": "mixed"}})
    node.wait_for("nvidia.com/mig-1g.10gb", allocatable=4)
    node.allocate(1, resource="nvidia.com/mig-1g.10gb", pod="notebook")
    node.xid(5, 48)
    node.ndp("health", "fence", "2", "--reason=RMA 4711")
    eventually(lambda: "RMA 4711" in text(browser) and "notebook" in text(browser), "all is shown", pause=0.2)
    for scheme in ("light", "dark"):
        browser.execute_cdp_cmd("Emulation.setEmulatedMedia",
                                {"features": [{"name": "prefers-color-scheme", "value": scheme}]})
        assert problems(browser) == []
    browser.find_element(By.ID, "t0").click()
    assert "notebook" in text(browser, "#g0") and "1g.10gb" in text(browser, "#g0")
    assert problems(browser) == []
    browser.set_window_size(500, 900)
    assert browser.execute_script("return document.documentElement.scrollWidth <= innerWidth"), "fits a phone"
    browser.set_window_size(1280, 900)


def test_many_faults_keep_the_headline_short_and_their_commands_can_be_copied(node, serve, browser):
    plugin = serve(config=LASTING)
    eventually(lambda: plugin.status().get("links"), "the links are read")
    node.sim("set --gpu 0 --load 97 --nvlinks-down 6")
    node.xid(5, 48)
    node.xid(6, 48)
    for gpu in (5, 6):
        plugin.until_unhealthy(node.uuid(gpu), "Xid48")
        plugin.until_unhealthy(node.uuid(gpu), "RecoveryAction")
    node.sim("gpu --gpu 7 --state lost")
    node.ndp("health", "fence", "7", "--reason=ticket \u202e1174")
    node.ndp("health", "fence", "1", "--reason=slow")
    head = ("8 GPUs, 4 healthy, 4 free. GPU 7 needs a reboot (fenced). "
            "GPUs 5, 6 need a reset. GPU 0 is degraded. GPU 1 is fenced.")
    eventually(lambda: plugin.status()["summary"] == head, "the plugin has seen all of it")
    eventually(lambda: plugin.status()["gpus"][0]["use"]["smActivityPercent"] == 97, "the means have the load")
    browser.get(plugin.url)
    assert text(browser, "h1") == "8 GPUs, 4 healthy, 4 free.\nGPU 7 needs a reboot (fenced)."
    assert head in " ".join(text(browser).split())
    assert len(browser.find_elements(By.CSS_SELECTOR, ":not(.panel)>.todo>li")) == 4, "GPUs 5 and 6 share a box"
    assert text(browser, ".todo li").startswith("GPU 7 ") and r"ticket \u202e1174" in text(browser, ".todo li")
    assert browser.find_element(By.CSS_SELECTOR, "#t0 meter").get_attribute("value") == "97"
    dashes = [browser.find_element(By.CSS_SELECTOR, f".l3.l{other}").value_of_css_property("stroke-dasharray")
              for other in (0, 2, 7)]
    assert len(set(dashes)) == 3, "links to a degraded, a healthy and a lost GPU"

    browser.execute_cdp_cmd("Browser.grantPermissions", {"permissions": ["clipboardReadWrite"]})
    browser.execute_script("window.clipboard = navigator.clipboard")
    for gpu in (5, 6):
        command = f"ndp reset {node.uuid(gpu)}"
        browser.find_element(By.CSS_SELECTOR, f":not(.panel)>.todo [aria-label='Copy {command}']").click()
        eventually(lambda command=command: command == browser.execute_async_script(
            "clipboard.readText().then(arguments[0])"), "it is copied")
        # The second time as on a node's address, for which browsers have no clipboard.
        browser.execute_script("Object.defineProperty(navigator, 'clipboard', {configurable: true})")


def test_without_scripts_it_has_the_same_facts(node, serve, browser):
    plugin = serve(config={"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 4}]}}}, capacity=32)
    node.allocate(3, pod="shared")
    with_script = eventually(lambda: "of 4 in use" in text(browser) and text(browser), "shares are counted", pause=0.2)
    assert "4 shares, time-slicing" in text(browser, "#t0")
    assert "sharing" in with_script and "file: sharing (line" in with_script
    browser.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": True})
    browser.get(plugin.url)
    assert "8 GPUs, 8 healthy, 5 free." in text(browser) and "of 4 in use" in text(browser)
    browser.find_element(By.ID, "t1").click()
    assert "GPU 1" in text(browser, "#g1")
    browser.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": False})


def test_the_longest_time_stays_in_its_column(node, serve, browser):
    serve()
    node.ndp("health", "fence", "2", "--reason=slow", "--for=2h")
    eventually(lambda: "slow" in text(browser, ".changes"), "the change is shown", pause=0.2)
    assert text(browser, ".todo p").endswith(" UTC")
    assert browser.execute_script("""
        const time = document.querySelector('.changes time');
        time.textContent = '100 seconds ago';
        return time.scrollWidth - time.clientWidth""") == 0
