"""The order of all Python tests, when they fail besides their own checks, and what they report then."""

import os

import pytest

pytest.register_assert_rewrite("support")

from support import endings, failures, privileges  # noqa: E402


def list_for_root(test):
    """For `make root-test`."""
    if path := os.environ.get("NDP_TEST_LIST_FOR_ROOT"):
        with open(path, "a") as file:
            file.write(f"{test}\n")


def pytest_collectreport(report):
    if report.skipped:
        list_for_root(report.nodeid)


def pytest_collection_finish():
    if privileges.take_branched():
        raise pytest.UsageError("A module branches on privileges when it is imported. Do that in a test or fixture.")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item):
    """A crash fails the test. Fixtures look at `failed` to decide whether they show their logs."""
    report = (yield).get_result()
    if privileges.take_branched() or report.skipped:
        list_for_root(item.nodeid)
    if report.skipped and os.environ.get("NDP_TEST_NO_SKIPS"):
        report.outcome, report.longrepr = "failed", f"NDP_TEST_NO_SKIPS forbids this skip: {report.longrepr}"
    if crashes := "\n".join(endings.new_crashes()):
        if report.failed:
            report.sections.append(("crashes", crashes))
        else:
            report.outcome, report.longrepr = "failed", crashes
    if report.failed:
        item.failed = True
        if failures.nodes:
            folder = failures.keep_logs(item.name, f"{item.nodeid}\n{report.longreprtext}\n{report.capstdout}")
            report.sections.append(("the logs are kept", str(folder)))


def pytest_configure(config):
    endings.watch()
    config.addinivalue_line("markers", "long: ten seconds or more, nearly all of it waiting")
    config.addinivalue_line("markers", "last_release: needs the programs in NDP_LAST_RELEASE")
    config.addinivalue_line("markers", "ci_main: a cluster test that .ci/run runs, of the main job or an upgrade")
    config.addinivalue_line("markers", "ci_feature: a cluster test that .ci/release runs, of one path of a feature")


def pytest_runtest_setup(item):
    if item.get_closest_marker("last_release") and not os.environ.get("NDP_LAST_RELEASE"):
        pytest.skip("NDP_LAST_RELEASE is not set; `make last-release-test` runs this test")


def pytest_collection_modifyitems(items):
    """Start slow tests early and spread them over the workers, so that they do not delay the end."""
    waits = [item for item in items if item.get_closest_marker("long")]
    others = [item for item in items if not item.get_closest_marker("long")]
    items.clear()
    for wait in waits:
        items += [wait, *others[:4]]
        del others[:4]
    items += others
