"""The console in a browser. Without Chromium (Debian: chromium) these tests are skipped."""

from __future__ import annotations

import base64
import itertools
import json
import os
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
from browser import CHROMIUM, Browser
from safetensors.numpy import save

import tensorhold
from tensorhold import Tensor

pytestmark = [pytest.mark.long, pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")]

MARKUP = '<img src=x onerror="document.title=1">&amp;/100%'


@pytest.fixture(scope="module")
def browser():
    page = Browser()
    yield page
    page.close()
    assert page.errors == []


def shot(browser: Browser, name: str) -> None:
    """Pictures of a page, for people, where CONSOLE_SHOTS names a folder."""
    folder = os.environ.get("CONSOLE_SHOTS")
    if folder:
        for width, scheme in itertools.product((1440, 390), ("light", "dark")):
            browser.resize(width, 900)
            browser.scheme(scheme)
            browser.screenshot(Path(folder) / f"{name}-{width}-{scheme}.png")
        browser.resize(1440, 900)


def test_every_page_shows_the_store(server, client, browser):
    names = {"encoder.weight": Tensor([64, 100], block_elements=256), MARKUP: Tensor([8])}
    model = client.create_model(MARKUP, names, optimizer="sgd", workers=2)
    random = np.random.default_rng(3)
    weights = random.normal(size=(64, 100)).astype(np.float32)
    client.push(model, {"encoder.weight": weights})
    client.versions(MARKUP).seal("epoch-1")
    client.push(model, {"encoder.weight": weights * 1.5})
    client.versions(MARKUP).fork("epoch-1", "a fork")

    browser.open(f"http://{server.http_address}/")
    browser.wait("healthy")
    shot(browser, "cluster")
    browser.js("location.hash = '#/models'")
    text = browser.wait("a fork")
    assert MARKUP in text
    shot(browser, "models")
    browser.js(
        "[...document.querySelectorAll('a')].find(a => a.textContent.includes('img')).click()"
    )
    text = browser.wait("epoch-1")
    assert "a fork" in text
    assert "64 × 100" in text
    shot(browser, "model")
    browser.js(
        "[...document.querySelectorAll('a')].find(a => a.textContent == 'encoder.weight').click()"
    )
    text = browser.wait("norm")
    assert str(float(f"{np.linalg.norm(weights):.4g}")) in text
    assert str(float(f"{np.linalg.norm(1.5 * weights):.4g}")) in text
    shot(browser, "tensor")
    assert browser.js("document.title") != "1"


def figures(server, path: str):
    with urllib.request.urlopen(f"http://{server.http_address}/console/{path}") as answer:
        return json.load(answer)


@pytest.fixture(scope="module")
def uploaded(server, client) -> str:
    """Three commits: without weights, with weights that are forked, and with other weights."""

    def post(path: str, *lines: dict) -> None:
        body = "\n".join(map(json.dumps, lines)).encode()
        url = f"http://{server.http_address}/api/{path}"
        request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
        urllib.request.urlopen(request).close()

    name = "console/uploaded"
    post("repos/create", {"organization": "console", "name": "uploaded"})
    weights = [("model.safetensors", save({"w": np.full(4, n, np.float32)})) for n in (1, 2)]
    for path, content in [("config.json", b"{}"), *weights]:
        file = {"path": path, "encoding": "base64", "content": base64.b64encode(content).decode()}
        header = {"key": "header", "value": {"summary": path}}
        post(f"models/{name}/commit/main", header, {"key": "file", "value": file})
    client.versions(name).fork("commit-2", "console/tuned")
    return name


def test_commits_without_a_tensor_are_left_out_of_its_page(server, browser, uploaded):
    browser.open(f"http://{server.http_address}/#/tensor/{uploaded.replace('/', '%2F')}/w")
    # The page before has figures, too, and stays until this one is drawn.
    text = browser.wait(
        lambda text: (uploaded in text and "Figures" in text) or "no parameter" in text
    )
    assert "commit-2" in text
    assert "commit-1" not in text


def test_earlier_commits_have_their_forks(server, uploaded):
    forks = figures(server, f"model?model={uploaded}")["forks"]
    assert [fork["name"] for fork in forks] == ["console/tuned"]


@pytest.mark.parametrize(
    ("change", "state"),
    [
        ("map.catalog_leader = ''", "needs help"),
        ("one.not_ready = ['shard 0 is behind']", "needs help"),
        ("one.replicas[0].role = 'failed'", "needs help"),
        ("map.servers.push({id: 'b'}); servers.b = {...one, replicas: []}", "healthy"),
    ],
)
def test_health_is_judged_as_by_status(server, browser, change, state):
    browser.open(f"http://{server.http_address}/")
    browser.wait(lambda text: "healthy" in text and "changed-map" not in text)
    browser.js(f"""fetch('console/cluster').then(answer => answer.json()).then(cluster => {{
        const {{map, servers}} = cluster, [one] = Object.values(servers);
        {change};
        map.cluster_id = 'changed-map';
        window.fetch = async () => Response.json(cluster);
        dispatchEvent(new Event('changed'));
    }})""")
    text = browser.wait("changed-map")
    browser.open("about:blank")
    assert state in text


def test_many_models_come_a_page_at_a_time(server, client, browser):
    many = 10_000 if os.environ.get("TENSORHOLD_LONG") else 250
    with ThreadPoolExecutor(16) as pool:
        names = [f"team/run-{i:05}" for i in range(many)]
        list(pool.map(lambda name: client.create_model(name, {"w": [4]}), names))
    browser.open(f"http://{server.http_address}/#/models")
    browser.wait("Next")
    assert browser.js("document.querySelectorAll('main tbody tr').length") == 100
    browser.js("document.querySelector('input').focus()")
    browser.type("RUN-0021")
    text = browser.wait(lambda text: "run-00219" in text and "run-00100" not in text)
    assert "Next" not in text
    shot(browser, "many")
    asked = (
        "performance.getEntriesByType('resource').filter(e => e.name.includes('/console/')).length"
    )
    assert browser.js(asked) < 12


def test_workers_are_seen_with_their_loss(server, client, name, browser):
    client.create_model(name, {"w": [4]}, optimizer="sgd", workers=1)
    with client.join(name, label="trainer 7") as worker:
        for step in range(1, 9):
            worker.step({"w": np.ones(4, np.float32)})
            worker.report(loss=1 / step, tokens=8192)  # a constant has a range of one ulp
        browser.open(f"http://{server.http_address}/#/training")
        browser.wait(lambda text: "trainer 7" in text and "step 8" in text)
        shot(browser, "training")


def test_a_model_is_deleted_by_the_keyboard_alone(server, client, name, browser):
    client.create_model(name, {"w": [4]})
    browser.open(f"http://{server.http_address}/#/model/{name}")
    browser.wait("Delete the model")

    def reach(label: str) -> None:
        for _ in range(60):
            browser.key("Tab")
            if browser.js("document.activeElement.textContent") == label:
                return
        raise AssertionError(f"{label} can't be reached")

    reach("Delete the model")
    browser.key("Enter", "\r")
    browser.wait("Type")
    browser.type("something else")
    assert browser.js("document.querySelector('dialog button').disabled")
    browser.key("Escape")
    reach("Delete the model")
    browser.key("Enter", "\r")
    browser.wait("Type")
    browser.type(name)
    browser.key("Enter", "\r")
    browser.wait("Measure what each takes alone")
    assert browser.js("location.hash") == "#/models"
    with pytest.raises(tensorhold.UnknownError):
        client.model(name)


def test_a_page_outlives_its_server(spare_server, browser):
    browser.open(f"http://{spare_server.http_address}/")
    browser.wait("healthy")
    spare_server.kill()
    browser.wait("no answer")
    assert "healthy" in browser.text()  # what was known stays
    spare_server.start()
    browser.wait(lambda text: "no answer" not in text)


def test_a_phone_needs_no_scrolling_to_the_side(server, client, browser):
    name, tensor = "n" * 150, "t" * 150
    model = client.create_model(name, {tensor: (8,)}, optimizer="sgd", workers=1)
    client.versions(name).seal("v" * 100)
    try:
        worker = client.join(model, 0, 1)
        worker.step({tensor: np.ones(8, np.float32)})
        pages = "", "models", "training", f"model/{name}", f"tensor/{name}/{tensor}"
        for page in pages:
            browser.resize(390, 800)  # a shot leaves another size
            browser.open(f"http://{server.http_address}/#/{page}")
            browser.wait(lambda _: browser.js("document.querySelector('main h1') !== null"))
            assert browser.js("document.documentElement.scrollWidth") <= 390, page
            shot(browser, f"phone-{page.split('/')[0] or 'cluster'}")
        worker.close()
    finally:
        browser.resize(1440, 900)
        client.delete_model(name)
