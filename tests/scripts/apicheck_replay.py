"""Runs apicheck.py of the recordings unchanged, and then assigns each step that differs to its causes: apicheck_replay.py RECORDINGS OPTIONS.

A cause removes one known difference from the two answers, which are then compared again, so that it cannot hide another difference.
docs/internals/api-differences.md describes the causes. The exit status is 1 if a step differs without a known cause.
"""
import collections
import copy
import sys

sys.path.insert(0, sys.argv.pop(1))

import apicheck  # noqa: E402
from dt import client, diff, runner  # noqa: E402

# Some answers name the user, so the administrator impersonates the user of the recording.
RECORDED_USER = {
    "Impersonate-User": "loadgen-admin",
    "Impersonate-Uid": "lg-1",
    "Impersonate-Group": ["system:masters", "system:authenticated"],
}
RECORDING, KONTIKI = "recording", "Kontiki"
Step = collections.namedtuple("Step", "case index title recorded ours")


def at(value, *path):
    """The value at a path of keys and indices, or None."""
    for key in path:
        try:
            value = value[key] if isinstance(value, (dict, list)) else None
        except (KeyError, IndexError, TypeError):
            return None
    return value


def nested(value):
    """The value and everything in it."""
    yield value
    children = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    for child in children:
        yield from nested(child)


def remove_items(answer, is_removed):
    """Removes the matching items from all lists of an answer."""
    for value in nested(answer):
        if isinstance(value, list):
            value[:] = [item for item in value if not is_removed(item)]


def remove_named(answer, *names):
    remove_items(answer, lambda item: at(item, "metadata", "name") in names)


def skip(step):
    """Leaves out a step whose answers differ as a whole."""
    step.recorded.clear()
    step.ours.clear()


def service_ca_volume(step):
    protobuf_name = (1, 0, 1, 0, 1, 0, 1)
    remove_items(step.recorded, lambda source: "openshift-service-ca.crt" in (
        at(source, "configMap", "name"), at(source, *protobuf_name) if at(source, 1, 0, 0) == 3 else None))


def openshift_roles(step):
    remove_named(step.recorded, "system:openshift:public-info-viewer", "system:controller:service-ca-cert-publisher")
    remove_items(step.recorded, lambda rule: at(rule, "nonResourceURLs") == ["/.well-known", "/.well-known/*"])
    if step.case == "discovery/anonymous" and "/.well-known/" in step.title and step.ours["status"] == 403:
        skip(step)


def store_readiness_check(step):
    remove_items(step.ours, lambda line: line in ("[+]etcd-readiness ok", "/readyz/etcd-readiness"))


def order_of_managers(step):
    for value in nested([step.recorded, step.ours]):
        entries = at(value, "managedFields")
        if isinstance(entries, list) and len({(at(entry, "manager"), at(entry, "operation")) for entry in entries}) == 1:
            entries.sort(key=lambda entry: at(entry, "subresource") or "")
        elif isinstance(entries, list) and step.case.startswith(("kind.apiregistration/", "kind.apiextensions/")):
            # The server writes the status of an APIService or a CRD while the case writes the rest.
            entries.sort(key=lambda entry: at(entry, "subresource") or "")
        elif isinstance(entries, list) and step.case == "patch/managers":
            entries.sort(key=lambda entry: at(entry, "manager"))


def order_of_rules(step):
    # The case sorts the rules by their text, which depends on the order of the members of a JSON object.
    if step.case == "access/rules review":
        for answer in (step.recorded, step.ours):
            (at(answer, "body", "status", "resourceRules") or []).sort(key=lambda rule: sorted(rule.items()))


def first_update_of_a_claim(step):
    # The recorded server answers step 3 with a conflict, and the later steps send that answer as their object.
    if step.case == "kind.core/persistentvolumeclaims.v1 update" and step.index >= 3:
        skip(step)


def spaces_in_revisions(step):
    first_patch = {"kind.apps/controllerrevisions.apps.v1 update": 11,
                   "kind.apps/controllerrevisions.apps.v1 watch and deletecollection": 4}.get(step.case)
    if first_patch is not None and step.index >= first_patch:
        skip(step)
    elif step.case == "kind.apps/controllerrevisions.apps.v1 formats":
        for value in nested(step.recorded):
            if isinstance(value, list) and isinstance(at(value, 1), str) and value[1].startswith('{"spec": '):
                value[1] = value[1].replace(" ", "")


def build_information(step):
    if step.title.endswith(" /version"):
        for answer in (step.recorded, step.ours):
            for field in ("buildDate", "compiler", "gitCommit", "gitTreeState", "goVersion"):
                answer["body"].pop(field, None)
            answer["body"]["gitVersion"] = answer["body"].get("gitVersion", "").split("+")[0]


def metrics_api(step):
    remove_named(step.ours, "metrics.k8s.io", "system:aggregated-metrics-reader")
    remove_items(step.ours, lambda item: at(item, "name") == "metrics.k8s.io" or item in (
        "/apis/metrics.k8s.io", "/apis/metrics.k8s.io/v1beta1"))


def kubelet_client_binding(step):
    remove_named(step.ours, "kube-apiserver-kubelet-api-admin")


def administrators_binding(step):
    remove_named(step.ours, "kubeadm:cluster-admins")


def granted_ports(step):
    body = step.ours["body"]
    for service in [body] + [row.get("object") for row in at(body, "rows") or []]:
        annotations = at(service, "metadata", "annotations") or {}
        if annotations.pop("kontiki.dev/granted-ports", None) and not annotations:
            del service["metadata"]["annotations"]


def missing_ingress_class(step):
    headers = step.ours["headers"]
    warnings = [w for w in headers.pop("warning", []) if "there is no IngressClass" not in w]
    if warnings:
        headers["warning"] = warnings


def controllers_check(step):
    remove_items(step.ours, lambda line: line in ("[+]scheduler-and-controllers ok", "/readyz/scheduler-and-controllers"))


def debug_pages(step):
    if step.title == "GET /":
        remove_items(step.recorded, lambda path: path == "/flagz")
    if step.title.endswith(" /debug/pprof") and step.ours["status"] == 404:
        skip(step)


def custom_openapi_details(step):
    if step.case == "crd/openapi" and "/openapi/v3/apis/" in step.title:
        for answer in (step.recorded, step.ours):
            schemas = at(answer, "body", "components", "schemas") or {}
            paths = at(answer, "body", "paths") or {}
            answer["body"] = {
                "schemas": {name: schema for name, schema in schemas.items() if name.endswith(".X")},
                "operations": {path: {method: at(item, method, "operationId") for method in item.keys() - {"parameters"}}
                               for path, item in paths.items()},
            }


def unused_patch_directive(step):
    warnings = at(step.recorded, "headers", "warning") or []
    if len(warnings) == 1 and "unknown field" in warnings[0] and ".$patch" in warnings[0]:
        del step.recorded["headers"]["warning"]


def repeated_causes(step):
    for answer in (step.recorded, step.ours):
        causes = at(answer, "body", "details", "causes") or []
        causes[:] = [cause for index, cause in enumerate(causes) if cause not in causes[:index]]


# Each cause with its origin: the recording (its server is not plain Kubernetes, or an order is by chance), or Kontiki differs on purpose.
CAUSES = {
    service_ca_volume: RECORDING,
    openshift_roles: RECORDING,
    store_readiness_check: RECORDING,
    order_of_managers: RECORDING,
    order_of_rules: RECORDING,
    first_update_of_a_claim: KONTIKI,
    spaces_in_revisions: KONTIKI,
    build_information: KONTIKI,
    metrics_api: KONTIKI,
    kubelet_client_binding: KONTIKI,
    administrators_binding: KONTIKI,
    granted_ports: KONTIKI,
    missing_ingress_class: KONTIKI,
    controllers_check: KONTIKI,
    debug_pages: KONTIKI,
    custom_openapi_details: KONTIKI,
    unused_patch_directive: KONTIKI,
    repeated_causes: KONTIKI,
}


def remaining(step, causes):
    """The structural differences that these causes leave."""
    step = copy.deepcopy(step)
    for cause in causes:
        if step.ours:
            cause(step)
    return [found for found in compare(step.recorded, step.ours) if found["cls"] == "structural"]


def needed_causes(step):
    """The causes without which the answers still differ."""
    return [cause for cause in CAUSES if remaining(step, (other for other in CAUSES if other is not cause))]


def report():
    """Prints the steps by cause and the adjusted scores. Returns the number of steps without a known cause."""
    by_cause = collections.defaultdict(collections.Counter)
    unequal, own, unknown = (collections.Counter() for _ in range(3))
    print()
    for area, step in differing:
        left = remaining(step, CAUSES)
        causes = [] if left else needed_causes(step)
        for name in (area, "TOTAL"):
            unequal[name] += 1
            own[name] += bool(left) or any(CAUSES[cause] == KONTIKI for cause in causes)
            unknown[name] += bool(left)
        for cause in causes:
            by_cause[cause][area] += 1
        if left:
            print(f"NO KNOWN CAUSE {step.case} [{step.index}] {step.title}")
            for found in left[:5]:
                print(f"    {found['pointer']}\n        A: {found['a']}\n        B: {found['b']}")
    print(f"{'cause':26} {'origin':10} steps")
    for cause, origin in CAUSES.items():
        areas = ", ".join(f"{area} {count}" for area, count in sorted(by_cause[cause].items()))
        print(f"{cause.__name__:26} {origin:10} {sum(by_cause[cause].values()):5}  {areas}")
    print(f"\n{'area':26} {'steps':>6} {'raw':>8} {'without causes in the recording':>32} {'without all causes':>19}")
    for area in [*sorted(steps.keys() - {"TOTAL"}), "TOTAL"]:
        raw, adjusted, rest = (1 - count[area] / steps[area] for count in (unequal, own, unknown))
        print(f"{area:26} {steps[area]:6} {raw:8.1%} {adjusted:32.1%} {rest:19.1%}")
    return unknown["TOTAL"]


steps, differing, answers = collections.Counter(), [], []
compare, run_case, own_headers = diff.compare, runner.Runner.run, client.Server._headers


def headers_as_recorded(server, more, token, anonymous):
    headers = own_headers(server, more, token, anonymous)
    has_own_user = token or anonymous or any(name.startswith("Impersonate-") for name in headers)
    return headers if has_own_user else {**headers, **RECORDED_USER}


def compare_and_keep(recorded, ours):
    answers.append((recorded, ours))
    return compare(recorded, ours)


def run_and_keep(self, case):
    answers.clear()
    result = run_case(self, case)
    steps.update({case.area: len(answers), "TOTAL": len(answers)})
    for step, pair in zip(result["steps"], answers, strict=True):
        if step["result"] == "structural":
            differing.append((case.area, Step(case.id, step["index"], step["title"], *pair)))
    return result


client.Server._headers, diff.compare, runner.Runner.run = headers_as_recorded, compare_and_keep, run_and_keep
apicheck.main()
if not steps:
    sys.exit("no case has this name")
sys.exit(1 if report() else 0)
