"""The README's picture. `make picture` makes it again; other runs only check that its text is still true."""

import base64
import os
import pathlib
import struct
import zlib

from selenium.webdriver.common.by import By

from support.sim.node import LASTING, eventually

PICTURE = pathlib.Path(__file__).parents[2] / "docs/status-page.png"
# Without times, and without the order in which the conditions of one fault have come.
WORDS = """
const copy = document.querySelector('main').cloneNode(true);
copy.querySelectorAll('time, .more').forEach((each) => each.remove());
return [...copy.querySelectorAll('.facts, h1, .also, .todo:not(.panel *) p, .gpu, .caption')]
  .map((each) => each.textContent.trim()).sort().join('\\n');
"""


def chunk(words):
    """A PNG chunk with the words that the picture shows."""
    body = b"iTXt" + b"Description\0\0\0\0\0" + words.encode()
    return struct.pack(">I", len(body) - 4) + body + struct.pack(">I", zlib.crc32(body))


def test_the_picture_shows_what_the_page_says(node, serve, browser):
    plugin = serve(config=LASTING, env={"NODE_NAME": "gpu-node-17"})
    eventually(lambda: plugin.status().get("links"), "the links, by which pods get their GPUs, are read")
    indices = {gpu["uuid"]: gpu["index"] for gpu in plugin.status()["gpus"]}
    busy = {}
    pods = (("llama-finetune-0", 4, 97, 88, 71680, 655), ("inference-7d9f8", 1, 41, 12, 30720, 310),
            ("train-resnet", 1, 0, 0, 12288, 95))
    held = {pod: [indices[uuid] for uuid in node.allocate(count, pod=pod)["devices"]] for pod, count, *_ in pods}
    eventually(lambda: all(plugin.named_status()["gpus"][gpus[0]]["pods"] == [f"default/{pod}"]
                           for pod, gpus in held.items()),
               "the pods have names", pause=0.2)
    for pod, _, load, sm, memory, power in pods:
        for gpu in held[pod]:
            busy[gpu] = [load, sm, power * 1000]
            node.sim(f"set --gpu {gpu} --load {load} --sm-activity {sm * 100} --memory-used {memory} --power {power}")
    node.xid(held["train-resnet"][0], 48)

    def is_complete():
        status = plugin.named_status()
        return (status.get("links") and {each["reason"] for each in status["conditions"]} == {"Xid48", "RecoveryAction"}
                and all(each.get("podNames") for each in status["conditions"])
                and all("smActivityPercent" in gpu["use"] for gpu in status["gpus"])
                and all([status["gpus"][gpu]["use"][key] for key in ("loadPercent", "smActivityPercent",
                                                                     "powerMilliwatts")] == use
                        for gpu, use in busy.items()))

    eventually(is_complete, "the plugin has seen all of it", pause=0.1)
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia",
                            {"features": [{"name": "prefers-color-scheme", "value": "light"}]})
    if os.environ.get("NDP_UPDATE_GOLDEN"):
        browser.get(plugin.url)
        caption = browser.find_element(By.CLASS_NAME, "caption").rect
        browser.set_window_size(1280, caption["y"] + 400)
        main = browser.find_element(By.TAG_NAME, "main").rect
        clip = {"x": main["x"], "y": 20, "width": main["width"], "height": caption["y"] + 25, "scale": 1}
        png = base64.b64decode(browser.execute_cdp_cmd("Page.captureScreenshot", {"clip": clip})["data"])
        browser.set_window_size(1280, 900)
        end = len(png) - 12  # before the last chunk
        PICTURE.write_bytes(png[:end] + chunk(browser.execute_script(WORDS)) + png[end:])
    eventually(lambda: chunk(browser.execute_script(WORDS)) in PICTURE.read_bytes(),
               "the picture has the words of the page; if these have changed, run `make picture`", pause=0.5)
