"""The chart's alerts and dashboard, evaluated by Prometheus' own tool. It needs `make build/promtool`."""

import json
import pathlib
import re
import subprocess
from typing import Any

from support import ROOT

FILES = ROOT / "deploy/chart/files"
FIRING = 'ALERTS{alertstate="firing"}'


def promtool(*args: str | pathlib.Path, text: str | None = None) -> None:
    done = subprocess.run([ROOT / "build/promtool", *args], input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def check_queries(folder: pathlib.Path, series: dict[str, str], at: str, queries: dict[str, str]) -> None:
    """Each query must return one sample, with the value 1 and these labels."""
    (folder / "test.yaml").write_text(json.dumps({"rule_files": [str(FILES / "alerts.yaml")], "tests": [{
        "interval": "1m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": query, "eval_time": at, "exp_samples": [{"labels": labels, "value": 1}]}
                             for query, labels in queries.items()],
    }]}))  # fmt: skip
    promtool("test", "rules", folder / "test.yaml")


def samples_of(metrics: str) -> dict[str, str]:
    promtool("check", "metrics", text=metrics)
    return dict(re.findall(r"^(ndp_.*) (\S+)$", metrics, re.MULTILINE))


def panels() -> dict[str, dict[str, Any]]:
    """By title, without the rows."""
    found = json.loads((FILES / "dashboard.json").read_text())["panels"]
    return {panel["title"]: panel for panel in found if panel["type"] != "row"}


def check_dashboard(folder: pathlib.Path, samples: dict[str, str], sums: dict[str, int]) -> None:
    """The values of the first query of each of these panels must have this sum."""
    queries = {f"sum({panels()[title]['targets'][0]['expr'].replace('$node', '.*')}) == bool {total}": "{}"
               for title, total in sums.items()}
    check_queries(folder, samples, "0m", queries)


def check_alerts(folder: pathlib.Path, samples: dict[str, str], *alerts: str) -> None:
    """These alerts fire, and no others, if the samples stay as they are for 20 minutes."""
    queries = {f"(count(group by (alertname) ({FIRING})) or vector(0)) == bool {len(alerts)}": "{}"}
    queries |= {f'group(ALERTS{{alertstate="firing", alertname="{alert}"}})': "{}" for alert in alerts}
    check_queries(folder, {name: f"{value} " * 21 for name, value in samples.items()}, "20m", queries)
