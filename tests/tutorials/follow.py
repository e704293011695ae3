"""Follows a tutorial as a reader would: `python follow.py PAGE`.

Each command in a `console` block must print what the page shows, where `...` matches any text. It
must succeed, unless the page shows an error message. The `python` blocks share one namespace. A
block with a title is saved as that file. A command in a table's column "Try it" must succeed.
"""

import re
import subprocess
import sys
from pathlib import Path

BLOCK = re.compile(r'^```(console|python|\w+ title="(\S+)")\n(.*?)^```', re.MULTILINE | re.DOTALL)
TRY_IT = re.compile(r"^\|[^|]*\|[^|]*\| `([^|]+)` \|", re.MULTILINE)


def check_command(command: str, shown: str) -> None:
    result = subprocess.run(
        command,
        shell=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    print(f"$ {command}\n{result.stdout}", flush=True)
    pattern = ".*?".join(re.escape(part.strip()) for part in shown.split("..."))
    assert re.fullmatch(pattern, result.stdout.strip(), re.DOTALL), f"the page shows:\n{shown}"
    assert (result.returncode != 0) == shown.startswith(("clerk:", "kvorum:"))


def follow(page: Path) -> None:
    namespace: dict[str, object] = {}
    source = page.read_text()
    if "| Try it |" in source:
        commands = TRY_IT.findall(source)
        assert commands
        for command in commands:
            check_command(command, "...")
    blocks = BLOCK.findall(source)
    assert blocks
    for language, file, text in blocks:
        if file:
            Path(file).write_text(text)
            continue
        if language == "python":
            exec(compile(text, page.name, "exec"), namespace)
            continue
        for step in re.split(r"^\$ ", text, flags=re.MULTILINE)[1:]:
            command, _, shown = step.partition("\n")
            check_command(command, shown)


if __name__ == "__main__":
    follow(Path(sys.argv[1]))
