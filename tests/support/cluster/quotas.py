"""Resource quotas for claims."""

import urllib.error

from support.cluster.cluster import QUOTAS
from support.cluster.dra import CLAIMS, request_of

BY_CLASS = "gpu.nvidia.com.deviceclass.resource.k8s.io/devices"


def set_quota(cluster, hard):
    cluster.api("POST", QUOTAS, {"metadata": {"name": "gpus"}, "spec": {"hard": hard}})
    start_counting(cluster)


def start_counting(cluster):
    """This cluster does not run the controller that would do it."""
    hard = cluster.api("GET", f"{QUOTAS}/gpus")["spec"]["hard"]
    cluster.api("PATCH", f"{QUOTAS}/gpus/status", {"status": {"hard": hard, "used": dict.fromkeys(hard, "0")}})


def exceeds_quota(cluster, **request):
    """Whether the API server would refuse a claim with this request."""
    try:
        cluster.api("POST", f"{CLAIMS}?dryRun=All",
                    {"metadata": {"name": "trial"}, "spec": {"devices": {"requests": [request_of(**request)]}}})
    except urllib.error.HTTPError as error:
        return b"exceeded quota" in error.read()
    return False
