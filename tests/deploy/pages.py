"""Reads the code blocks of a page of the documentation, and runs those for the shell."""

import re
import subprocess
from pathlib import Path

from containers import REPOSITORY, TIMEOUT_SECONDS

SCRIPT_SECONDS_MAX = 900

PRELUDE = f"""
set -o errexit -o nounset -o pipefail -o xtrace
block() {{ . "./block-$1.sh"; }}
fails() {{ ! "$@"; }}
eventually() {{ local end=$((SECONDS + {TIMEOUT_SECONDS})); until "$@"; do ((SECONDS < end)); sleep 0.2; done; }}
listens() (: <>"/dev/tcp/127.0.0.1/$1")
"""


def code_blocks(page):
    """Maps each second-level heading that has code blocks to their contents."""
    sections = re.split(r"^## ", (REPOSITORY / page).read_text(), flags=re.M)
    blocks = {text.partition("\n")[0]: re.findall(r"^```\w+\n(.*?)^```", text, re.M | re.S) for text in sections}
    return {heading: found for heading, found in blocks.items() if found}


def run_script(blocks, script, wrapper=()):
    """Runs a Bash script in the working directory. It must run each of the blocks, as `block INDEX` or from block-INDEX.sh."""
    for index, block in enumerate(blocks):
        assert re.search(rf"\bblock[ -]{index}\b", script), f"this block is not tested:\n{block}"
        Path(f"block-{index}.sh").write_text(block)
    with open("script.log", "w") as log:
        result = subprocess.run([*wrapper, "bash", "-c", PRELUDE + script], stdout=log, stderr=log, timeout=SCRIPT_SECONDS_MAX)
    assert result.returncode == 0, "the script failed; see script.log below"
