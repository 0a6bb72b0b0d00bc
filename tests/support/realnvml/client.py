"""Another program with an NVML session. It evaluates Python with the names of nvidia-ml-py."""

import json
import os
import select
import subprocess
import sys
from typing import Any

from support.sim.node import LIMIT_S

PROGRAM = """
import json, sys, time
from pynvml import *
gpu = nvmlDeviceGetHandleByIndex
def keep_asking(question):
    while True:
        try:
            question()
        except NVMLError:
            pass
        time.sleep(0.07)
for line in sys.stdin:
    *statements, last = line.strip().split("; ")
    try:
        exec("\\n".join(statements))
        answer = eval(last)
    except NVMLError as error:
        answer = type(error).__name__.removeprefix("NVMLError_")
    print(json.dumps(answer, default=lambda _: "an object"), flush=True)
"""


class Client:
    def __init__(self, env: dict[str, str] | None = None) -> None:
        self.process = subprocess.Popen([sys.executable, "-c", PROGRAM], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                        bufsize=0, env=os.environ | (env or {}))

    def begin(self, code: str) -> None:
        """Statements and a last expression, separated by "; "."""
        self.process.stdin.write(f"{code}\n".encode())

    def answers_within(self, seconds: float) -> bool:
        return bool(select.select([self.process.stdout], [], [], seconds)[0])

    def answer(self) -> Any:
        """The expression's value, or the name of NVML's error, such as "GpuIsLost"."""
        assert self.answers_within(LIMIT_S), "the client hangs"
        return json.loads(self.process.stdout.readline())

    def ask(self, code: str) -> Any:
        self.begin(code)
        return self.answer()

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
