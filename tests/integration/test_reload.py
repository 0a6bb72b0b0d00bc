"""The configuration is read again on SIGHUP and when the file changes. An invalid one changes nothing."""

import json
import subprocess

from support.sim.node import BIN, GPU, eventually, logged, signal

NAMING = "--enable-resource-naming"


def shared(replicas, **more):
    return {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": replicas} | more]}}}


def until_ready(plugin):
    eventually(lambda: plugin.get("/readyz")[0] == 200, "ready")


def until_interval(plugin, wanted):
    eventually(lambda: plugin.status()["settings"]["rescan-interval"]["value"] == wanted, f"{wanted} is in force")


def test_a_changed_file_is_read_however_it_changes(node):
    """By the links of a ConfigMap's volume, replaced, and written in place."""
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    volume = node.dir / "volume"
    for name, interval in [("v1", "10s"), ("v2", "9s")]:
        (volume / name).mkdir(parents=True)
        (volume / name / "config.yaml").write_text(f"version: v1\nrescanInterval: {interval}\n")
    (volume / "..data").symlink_to("v1")
    file = volume / "config.yaml"
    file.symlink_to("..data/config.yaml")
    plugin = node.start_plugin(f"--config-file={file}")
    node.wait_for(capacity=2, allocatable=2)
    until_interval(plugin, "10s")
    (volume / "..next").symlink_to("v2")
    (volume / "..next").rename(volume / "..data")
    until_interval(plugin, "9s")
    file.unlink()
    file.write_text("version: v1\nrescanInterval: 8s\n")
    until_interval(plugin, "8s")
    file.write_text("version: v1\nrescanInterval: 7s\n")
    until_interval(plugin, "7s")
    assert len(node.lists()) == 1 and len(node.events("register")) == 1


def test_sighup_reads_it_too(node):
    plugin = node.serve(config={"rescanInterval": "11s"})
    plugin.signal(signal.SIGHUP)
    eventually(lambda: "SIGHUP" in plugin.log(), "it is read again")
    until_interval(plugin, "11s")
    assert node.resources()[GPU]["allocatable"] == 8


def test_a_file_that_changes_while_the_plugin_starts(node):
    """After it was read and before it is watched. That takes milliseconds, so this needs several starts."""
    node.up("dgx-h100", "--gpus", "1")
    for _ in range(3):
        plugin = node.start_plugin(config={"rescanInterval": "20s"})
        while not logged(plugin.log(), version="ndp"):
            pass
        node.write_config({"rescanInterval": "21s"})
        until_interval(plugin, "21s")
        plugin.kill()


def test_an_invalid_file_changes_nothing_and_is_told(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = node.start_plugin(NAMING, config=shared(2))
    file = node.dir / "config.yaml"
    node.wait_for(capacity=4, allocatable=4)
    for text, words in [
            ("version: v7\n", ["version", "v7"]),
            ("version: v1\nflags: [\n", ["line"]),
            ("version: v1\nsharing: {mps: {resources: [{name: gpu, replicas: four}]}}\n", ["replicas (line 2)", "four"]),
            (shared(2, devices=[9]), ["devices[0] (line", "device 9"]),  # this machine does not have it
            (shared(90_000), ["90000 replicas", "4194304"]),  # more than the kubelet accepts
            (None, [str(file)])]:
        if text is None:
            file.unlink()
        else:
            node.write_config(text)
        eventually(lambda: plugin.conditions(*words, reason="ConfigInvalid"), f"refused: {words}")
        code, why = plugin.get("/readyz")
        assert code == 503 and words[0] in why, "a rollout of this file stops here"
    assert plugin.metric("ndp_conditions", reason="ConfigInvalid") == 1
    assert plugin.metric("ndp_config_reload_errors_total") >= 4  # some changes may be seen as one
    assert len(node.lists()) == 1
    node.allocate(1)
    node.write_config(shared(3))
    node.wait_for(capacity=6, allocatable=6)
    until_ready(plugin)
    assert not plugin.conditions(reason="ConfigInvalid")


def test_a_restart_with_an_invalid_file_keeps_the_gpus(node):
    """The last accepted text is used."""
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    file = node.write_config(shared(2))
    saved = node.kubelet_dir / ".ndp-config"
    plugin = node.start_plugin(NAMING, f"--config-file={file}")
    node.wait_for(capacity=4, allocatable=4)
    assert saved.read_text() == file.read_text() and saved.stat().st_mode & 0o777 == 0o600
    for text, words in [("version: v1\nflags: {migStrategy: 7g}\n", "flags.migStrategy (line 2)"),
                        (shared(100_000), "100000 replicas"), (None, str(file))]:
        plugin.stop()
        if text is None:
            file.unlink()
        else:
            node.write_config(text)
        plugin = node.start_plugin(NAMING, f"--config-file={file}")
        eventually(lambda: plugin.status()["resources"][0]["registration"]["registered"], f"it serves: {words}")
        node.wait_for(capacity=4, allocatable=4)
        assert plugin.conditions(words, reason="ConfigInvalid")
        assert plugin.status()["savedConfig"] == str(saved) and plugin.get("/readyz")[0] == 503

    node.write_config(shared(3, devices=[0, 1]))
    node.wait_for(capacity=6, allocatable=6)
    until_ready(plugin)
    eventually(lambda: saved.read_text() == file.read_text(), "the new text is saved")
    assert "savedConfig" not in plugin.status()
    # The same text does not fit any more. But it was accepted before, so the machine has changed.
    plugin.stop()
    node.sim("gpu --gpu 1 --remove")
    (node.kubelet_dir / ".ndp-gpus").unlink()  # or the GPU would only be missing
    plugin = node.start_plugin(NAMING, f"--config-file={file}")
    node.wait_for(capacity=3, allocatable=3)
    until_ready(plugin)
    assert plugin.conditions("device 1", reason="UnknownDevice", blocks=False)


def test_an_older_instance_does_not_overwrite_what_a_newer_one_has_saved(node):
    node.up("dgx-h100", "--gpus", "1")
    node.start_kubelet()
    saved = node.kubelet_dir / ".ndp-config"
    plugins = []
    for interval in ("11s", "12s"):
        file = node.dir / interval
        file.write_text(f"rescanInterval: {interval}\n")
        plugins.append(node.start_plugin(f"--config-file={file}"))
        eventually(lambda: saved.read_text() == file.read_text(), f"{interval} is saved")
    plugins[0].signal(signal.SIGHUP)
    eventually(lambda: "SIGHUP" in plugins[0].log(), "it has read its file again")
    until_interval(plugins[0], "11s")
    assert "12s" in saved.read_text()


def test_every_setting_is_shown_with_its_origin(node):
    node.up("dgx-h100", "--gpus", "1")
    plugin = node.start_plugin(
        "--mig-strategy=mixed",
        config={"flags": {"migStrategy": "single", "plugin": {"passDeviceSpecs": True, "deviceIDStrategy": "index"}}},
        env={"MIG_STRATEGY": "none", "DEVICE_ID_STRATEGY": "uuid", "LOG_FORMAT": "json"})
    settings = eventually(lambda: plugin.status()["settings"], "the status is there")

    def of(name):
        return settings[name]["value"], settings[name]["origin"]

    assert of("mig-strategy") == ("mixed", "flag --mig-strategy")
    assert of("device-id-strategy") == ("uuid", "environment DEVICE_ID_STRATEGY")
    value, origin = of("pass-device-specs")
    assert value is True and "flags.plugin.passDeviceSpecs (line" in origin
    assert of("gds-enabled") == (False, "default")
    plugin.stop()
    lines = [json.loads(line) for line in plugin.log().splitlines()]
    assert all(line["ts"] and line["level"] and line["msg"] for line in lines)


def test_settings_without_effect_are_conditions(node):
    node.up("pcie-t4")
    node.start_kubelet()
    file = node.write_config({"flags": {"migStategy": "none"}, "devices": {"exclude": ["*H100*"]},
                              "resources": {"gpus": [{"pattern": "*T4*", "name": "t4"}]}})
    plugin = node.start_plugin(f"--config-file={file}", "--device-list-strategy=cdi-cri", "--cdi-feature-flags=fly",
                               "--cdi-disable-hooks=no-such-hook,update-ldcache")
    node.wait_for(capacity=4, allocatable=4)
    for reason, word in [("ConfigWarning", "flags.migStategy"), ("ConfigWarning", NAMING), ("ConfigWarning", "fly"),
                         ("ConfigWarning", "no-such-hook"), ("UnusedSelector", "H100")]:
        assert plugin.conditions(word, reason=reason, blocks=False), (reason, word)
    assert "update-ldcache" not in json.dumps(node.cdi()) and "create-symlinks" in json.dumps(node.cdi())
    strict = subprocess.run([str(BIN / "ndp"), "device-plugin", f"--config-file={file}", "--strict-config"],
                            capture_output=True, text=True, timeout=60, check=False)
    assert strict.returncode == 2 and "flags.migStategy" in strict.stderr
