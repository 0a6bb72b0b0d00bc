"""Classes, slices and claims for the tests of `kubectl ndp`."""

DRA = "/apis/resource.k8s.io/v1"
DRIVER = "gpu.nvidia.com"
REFUSED = [{"type": "PodScheduled", "message": "0/1 nodes"}]


def add_class(fleet, name, resource=None, driver=DRIVER):
    fleet.api.put(f"{DRA}/deviceclasses/{name}", spec={"selectors": [{"cel": {"expression": f"driver == '{driver}'"}}],
                                                       "extendedResourceName": resource})


def put_slice(fleet, node, devices, generation=1, by_ndp=True):
    fleet.api.put(f"{DRA}/resourceslices/{node}-{generation}",
                  metadata={"annotations": {"nvidia.com/ndp.writer" if by_ndp else "a": "b"}},
                  spec={"nodeName": node, "pool": {"generation": generation}, "devices": devices})


def add_claim(fleet, name, has=(), admin=False, pods=(), memory=None, **request):
    share = {"consumedCapacity": {"memory": memory}} if memory else {}
    users = [{"resource": "pods", "name": pod, "uid": f"uid-{pod}"} for pod in pods]
    results = [{"driver": DRIVER, "pool": "n1", "device": f"gpu-{i}", "adminAccess": admin} | share for i in has]
    fleet.api.put(f"{DRA}/namespaces/ml/resourceclaims/{name}",
                  spec={"devices": {"requests": [{"exactly": {"deviceClassName": DRIVER} | request}]}},
                  status={"allocation": {"devices": {"results": results}}, "reservedFor": users})


def why(fleet, claim=None, **source):
    """Of a pod without a node, which has this claim or else asks for a GPU."""
    by_claim = bool(claim or source)
    fleet.add_pod("ml/p", gpus=0 if by_claim else 1, phase="Pending", conditions=REFUSED)
    if by_claim:
        fleet.api.objects["/api/v1/namespaces/ml/pods/p"]["spec"]["resourceClaims"] = [
            {"name": "gpu"} | (source or {"resourceClaimName": claim})]
    return fleet.run("why", "ml/p")


def uid_of(fleet, name):
    return fleet.api.objects[f"/api/v1/namespaces/ml/pods/{name}"]["metadata"].setdefault("uid", f"uid-{name}")


def row_of(fleet, node):
    return next(" ".join(line.split()) for line in fleet.run().splitlines() if line.startswith(f"{node} "))
