"""Checks that no job of a release workflow can replace what is published. The argument is the workflow's file."""

import re
import sys

import yaml

# Steps that run test dependencies, install a package by name, or restore a cache, which any job can write.
UNPINNED = re.compile(r"tests/|\.ci/|ci\.yml|conda|mamba|(pip|npm|cargo) install|cache")
VERIFY = {"run": "deploy/artifact-digests verify artifacts", "env": {"NEEDS": "${{ toJSON(needs) }}"}}


def problems(job, default_permissions):
    steps = job.get("steps", [])
    uploads = [step["with"] for step in steps if "upload-artifact" in step.get("uses", "")]
    permissions = job.get("permissions", default_permissions)
    if not uploads and "write" not in str(permissions):
        return
    if found := UNPINNED.search(str(job)):
        yield f"it uploads or may write, and has `{found[0]}`"
    for step, following in zip(steps, [*steps[1:], None]):
        if "download-artifact" in step.get("uses", ""):
            if following != VERIFY or step["with"].get("path", "").split("/")[0] != "artifacts":
                yield "it does not verify a download in the next step"
    for upload in uploads:
        prefix = upload["name"].removesuffix("${{ runner.arch }}")
        is_recorded = f'record "{prefix}$RUNNER_ARCH" {upload["path"]}' in str(steps)
        if not is_recorded or not any(name.startswith(prefix) for name in job.get("outputs", {})):
            yield f"it does not report the digest of {upload['name']}"


with open(sys.argv[1]) as file:
    workflow = yaml.safe_load(file)
jobs = workflow["jobs"].items()
lines = [f"job {name}: {problem}" for name, job in jobs for problem in problems(job, workflow["permissions"])]
sys.exit("\n".join(lines) or 0)
