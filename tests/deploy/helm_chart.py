"""Renders the Helm chart."""

import json

from containers import REPOSITORY, run

CHART = REPOSITORY / "deploy/helm/cairn"
IMAGE = ["--set", "image.repository=registry.example.org/cairn"]
ALL_OPTIONS = ["--values", REPOSITORY / "tests/deploy/all-options.yaml"]


def render(*options):
    """The objects of the release `cairn` in the namespace `storage`, by "Kind/name"."""
    manifests = run("helm", "template", "cairn", CHART, "--namespace", "storage", *IMAGE, *options)
    # Converts YAML to JSON without a server.
    text = run("kubectl", "annotate", "--local", "-f", "-", "-o", "json", "rendered=true", input=manifests)
    objects = {}
    while text := text.lstrip():
        item, end = json.JSONDecoder().raw_decode(text)
        objects[f"{item['kind']}/{item['metadata']['name']}"], text = item, text[end:]
    return objects
