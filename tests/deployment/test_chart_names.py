"""The chart's names and labels: alone, as a dependency, and in the upgrade of an existing release."""

import itertools
import json
import shutil

import pytest
import yaml

from hypercache.version import __version__
from tests.deployment.test_chart import output, run
from tests.deployment.test_chart_pods import templates_in
from tools import released_source
from tools.kubernetes_manifest import CHART, MANIFEST

pytestmark = pytest.mark.ecosystem

EVERYTHING = {
    "proxy": {"replicas": 1},
    "backup": {"enabled": True, "existingClaim": "backups"},
    "remote": {"enabled": True, "existingSecret": "shared"},
    "networkPolicy": {"enabled": True, "remote": [{"ipBlock": {"cidr": "fd00::/8"}}]},
}
SHOP_LABELS = {"app.kubernetes.io/name": "shop", "app.kubernetes.io/instance": "shop"}
SHOP_SERVICE = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "shop"}, "spec": {"ports": [{"port": 80}]}}


def shop(folder, *aliases, chart=CHART):
    """Write the chart `shop`, which depends on ours once for each alias."""
    shutil.rmtree(folder / "shop", ignore_errors=True)
    shutil.copytree(chart, folder / "shop" / "charts" / "hypercache")
    dependencies = [{"name": "hypercache", "version": "*", "alias": each} for each in aliases]
    (folder / "shop" / "Chart.yaml").write_text(
        json.dumps({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies})
    )
    return folder / "shop"


def objects(release, chart, values):
    text = output("helm", "template", release, chart, "--values=-", given=json.dumps(values))
    return list(filter(None, yaml.safe_load_all(text)))


def names(found, kind):
    return sorted(each["metadata"]["name"] for each in found if each["kind"] == kind)


def pod_selectors(value):
    """Yield each selector of pods in some objects."""
    if isinstance(value, list):
        for each in value:
            yield from pod_selectors(each)
    elif isinstance(value, dict) and value.get("kind") != "ServiceMonitor":
        if value.get("kind") == "Service":
            yield value["spec"]["selector"]
        elif "matchLabels" in value:
            yield value["matchLabels"]
        else:
            yield from pod_selectors(list(value.values()))


@pytest.fixture
def released_chart(tmp_path):
    released_source.extract(released_source.COMMITS[-1], tmp_path / "released", ["etc"])
    return tmp_path / "released" / "etc" / "helm"


@pytest.fixture
def upgrade(kubeconfig):
    """Return a function that installs or upgrades a release, and returns Helm's error."""

    def upgrade(release, chart, values=None, *options):
        arguments = ["upgrade", "--install", release, chart, "--values=-", *options]
        done = run("helm", *arguments, kubeconfig=kubeconfig, given=json.dumps(values or {}))
        return done.stderr if done.returncode else ""

    return upgrade


@pytest.fixture
def kubectl(kubeconfig):
    return lambda *arguments, given=None: output("kubectl", *arguments, kubeconfig=kubeconfig, given=given)


def identities(kubectl):
    """Return what decides the volumes, the members and the endpoints: each object's UID, selector and addresses."""
    found = {}
    for each in json.loads(kubectl("get", "statefulsets,services", "-o", "json"))["items"]:
        pod = each["spec"].get("template", {}).get("spec", {"containers": [{"args": []}]})
        own = [word for word in pod["containers"][0]["args"] if word.startswith(("--name", "--advertise", "--join", "--set=node."))]
        secrets = [volume["secret"]["secretName"] for volume in pod.get("volumes", []) if "secret" in volume]
        found[each["kind"], each["metadata"]["name"]] = each["metadata"]["uid"], each["spec"].get("selector"), own, secrets
    return found


@pytest.mark.parametrize(
    ("release", "alias", "values", "full", "label"),
    [
        ("cache", None, {}, "cache", "cache"),
        ("shop", None, {"nameOverride": "store"}, "shop-store", "store"),
        ("my-store", None, {"nameOverride": "store"}, "my-store", "store"),
        ("shop", None, {"fullnameOverride": "store"}, "store", "hypercache"),
        ("shop", "", {}, "shop-hypercache", "hypercache"),
        ("shop", "Page_Cache", {}, "shop-page-cache", "Page_Cache"),
        ("shop-cache", "cache", {}, "shop-cache-cache", "cache"),
        ("shop.eu", "", {"nameOverride": "store"}, "shop-eu-store", "store"),
        ("shop", "", {"fullnameOverride": "store"}, "store", "hypercache"),
    ],
)
def test_each_object_has_the_full_name_and_the_standard_labels(tmp_path, release, alias, values, full, label):
    values = values | EVERYTHING | {"serviceMonitor": {"enabled": True}}
    if alias is None:
        found = objects(release, CHART, values)
    else:
        shared = {"nameOverride": "shop", "fullnameOverride": "shop", "team": "a"}
        found = objects(release, shop(tmp_path, alias), {alias or "hypercache": values, "global": shared, **shared})
    assert names(found, "Service") == [full + each for each in ("", "-nodes", "-proxies", "-proxy", "-remote")]
    pods = templates_in(found)
    assert pods.keys() == {full, f"{full}-proxy", f"{full}-backup"}
    assert pods[full]["metadata"]["labels"]["app.kubernetes.io/name"] == label
    assert f"--join={full}-nodes.$(NAMESPACE).svc:7379" in pods[f"{full}-proxy"]["spec"]["containers"][0]["args"]
    assert f"://{full}.default.svc" in pods[f"{full}-backup"]["spec"]["containers"][0]["command"][-1]
    assert pods[full]["spec"]["volumes"][0]["secret"]["secretName"] == full
    standard = {"app.kubernetes.io/instance": release, "app.kubernetes.io/managed-by": "Helm"}
    standard |= {"app.kubernetes.io/version": __version__, "helm.sh/chart": f"{alias or 'hypercache'}-{__version__}"}
    (monitor,) = (each["spec"] for each in found if each["kind"] == "ServiceMonitor")
    for labels in (each["metadata"]["labels"] for each in (*found, *pods.values())):
        assert labels.items() >= (standard | monitor["selector"]["matchLabels"] | {monitor["jobLabel"]: full}).items()


@pytest.mark.parametrize(
    ("release", "first", "second"),
    [
        ("shop", {}, {}),
        ("s" * 53, {}, {}),
        ("shop", {"nameOverride": "cache", "fullnameOverride": "a"}, {"nameOverride": "cache", "fullnameOverride": "b"}),
    ],
)
def test_two_dependencies_share_no_name_and_each_selector_matches_one_kind_of_pod(tmp_path, release, first, second):
    values = {"pages": EVERYTHING | first, "sessions": EVERYTHING | second}
    found = objects(release, shop(tmp_path, *values), values)
    assert len({(each["kind"], each["metadata"]["name"]) for each in (*found, SHOP_SERVICE)}) == len(found) + 1
    assert max(map(len, names(found, "Service"))) <= 63
    assert max(map(len, templates_in(found))) <= 52
    pods = [each["metadata"]["labels"] for each in templates_in(found).values()]
    selectors = list(pod_selectors(found))
    assert len(selectors) > 20
    for selector in selectors:
        (selected,) = (each for each in (*pods, SHOP_LABELS) if selector.items() <= each.items())
        assert selected is not SHOP_LABELS


def test_an_api_server_accepts_a_dependency_with_the_parents_service_and_long_names(tmp_path, upgrade):
    chart = shop(tmp_path, "")
    (chart / "templates").mkdir()
    (chart / "templates" / "service.yaml").write_text(json.dumps(SHOP_SERVICE))
    assert upgrade("shop", chart, {"hypercache": EVERYTHING}) == ""
    for release in ("r" * 52, "r" * 53, "r" * 52 + "s"):
        assert upgrade(release, CHART, EVERYTHING) == ""


@pytest.mark.parametrize("options", [[], ["--reuse-values"]])
def test_a_release_and_the_manifest_of_the_last_version_keep_their_identities(released_chart, upgrade, kubectl, options):
    releases = ("cache", "r" * 45)
    kubectl("apply", "-f", released_chart.parent / "kubernetes.yaml")
    assert [upgrade(each, released_chart, EVERYTHING) for each in releases] == ["", ""]
    before = identities(kubectl)
    kubectl("apply", "-f", MANIFEST)
    assert [upgrade(each, CHART, EVERYTHING, *options) for each in releases] == ["", ""]
    assert identities(kubectl) == before


def test_a_dependency_of_the_last_version_is_refused_until_it_keeps_its_name(tmp_path, released_chart, upgrade, kubectl):
    assert upgrade("shop", shop(tmp_path, "cache", chart=released_chart), {"cache": EVERYTHING}) == ""
    before = identities(kubectl)
    chart = shop(tmp_path, "cache")
    assert "set fullnameOverride to shop to keep that data" in upgrade("shop", chart, {"cache": EVERYTHING})
    assert identities(kubectl) == before
    assert upgrade("shop", chart, {"cache": EVERYTHING | {"fullnameOverride": "shop"}}) == ""
    assert identities(kubectl) == before
    # The guide's way to the usual selectors.
    kubectl("delete", "statefulset", "shop", "shop-proxy")
    assert upgrade("shop", chart, {"cache": EVERYTHING | {"fullnameOverride": "shop", "nameOverride": "cache"}}) == ""
    _, selector, *member = identities(kubectl)["StatefulSet", "shop"]
    assert (selector["matchLabels"]["app.kubernetes.io/name"], *member) == ("cache", *before["StatefulSet", "shop"][2:])


def test_the_volumes_of_an_uninstalled_release_are_not_left_behind(tmp_path, upgrade, kubectl):
    metadata = {"name": "data-shop-0", "labels": {"app.kubernetes.io/name": "shop"}}
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec}
    kubectl("apply", "-f", "-", given=json.dumps(claim))
    assert "set fullnameOverride to shop" in upgrade("shop", shop(tmp_path, ""))
    # With this label, the volume is one of the parent's.
    kubectl("label", "pvc", "data-shop-0", "app.kubernetes.io/instance=shop")
    assert upgrade("shop", shop(tmp_path, "")) == ""


def test_an_upgrade_changes_no_name_or_selector_and_starts_an_empty_cluster_only_on_request(tmp_path, upgrade, kubectl):
    assert (upgrade("cache", CHART), upgrade("shop", shop(tmp_path, "pages"))) == ("", "")
    before = identities(kubectl)
    for values in ({"nameOverride": "store"}, {"fullnameOverride": "store"}, {"fullnameOverride": "store", "newCluster": "other"}):
        assert "would start empty" in upgrade("cache", CHART, values)
    assert "cannot change" in upgrade("cache", CHART, {"nameOverride": "store", "fullnameOverride": "cache"})
    renamed = shop(tmp_path, "store")
    assert "has its data in shop-pages" in upgrade("shop", renamed)
    assert "cannot change" in upgrade("shop", renamed, {"store": {"fullnameOverride": "shop-pages"}})
    assert upgrade("shop", renamed, {"store": {"nameOverride": "pages"}}) == ""
    assert identities(kubectl) == before
    both = shop(tmp_path, "pages", "sessions")
    assert "newCluster to shop-sessions" in upgrade("shop", both)
    assert upgrade("shop", both, {"sessions": {"newCluster": "shop-sessions"}}) == ""
    assert upgrade("shop", both) == ""


def test_a_release_is_refused_if_a_service_would_select_the_pods_of_another(tmp_path, upgrade, kubeconfig):
    charts = {"hypercache": CHART, "shop": shop(tmp_path, "")}
    for first, second in itertools.permutations(charts):
        assert upgrade(first, charts[first]) == ""
        assert "set another nameOverride" in upgrade(second, charts[second])
        output("helm", "uninstall", first, kubeconfig=kubeconfig)
    assert (upgrade("shop", charts["shop"]), upgrade("blog", charts["shop"])) == ("", "")
