"""Creates temporary git repositories."""

import shutil
import subprocess
from pathlib import Path

import pytest

needs_git = pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")


def git(directory: Path, *arguments: str) -> None:
    identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com"]
    subprocess.run(["git", *identity, *arguments], cwd=directory, check=True, capture_output=True)


def commit_all(directory: Path) -> None:
    """Make a directory a repository, with its files as the first commit."""
    git(directory, "init")
    git(directory, "add", ".")
    git(directory, "commit", "--message=first")
