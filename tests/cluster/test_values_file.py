"""The manual's check of the values file, with the real chart, agent and API server."""

from support.cluster.admin import reader
from support.manual import blocks, example
from support.sim.node import eventually

__all__ = ["reader"]


def test_values_are_checked_and_an_ignored_key_shows(cluster, reader):
    (check,) = [each.replace("NODE", "node") for each in blocks("docs/reference/configuration.md") if "diff" in each]
    assert "nothing would change" in reader.run(check)
    (shares,) = example("time-slicing/values.yaml")
    reader.values.add(shares)
    assert "16 devices → 64" in reader.run(check)

    reader.values.take_out(shares)
    reader.values.add({"config": {"map": {"default": "version: v1\nhealth: {autoReset: true}\n"}}})
    hint = "did you mean health.recovery.autoReset?"
    assert hint in reader.run(check, ok=False)
    reader.upgrade()
    cluster.rolled_out()
    eventually(lambda: cluster.warnings().count(hint) == 1, "the node has an event")
    eventually(lambda: hint in reader.run("kubectl ndp"), "the table has the warning", pause=0.3)
