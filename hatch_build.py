"""Build hook for editable installs and for compiled wheels.

The repository root is the package, but a checkout may have any name. For an editable install, the
hook links `build/editable/kvorum` to the root, and the install puts `build/editable` on `sys.path`.

With `COMPILE_KVORUM=1`, it compiles the modules that pyproject.toml lists with mypyc, and adds them
to the wheel beside their sources.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

IS_COMPILED = os.environ.get("COMPILE_KVORUM") == "1"

SETUP = """
import sys
from mypyc.build import mypycify
from setuptools import setup
modules = mypycify(sys.argv[1:], opt_level="1", debug_level="0", group_name="kvorum.compiled")
for module in modules:
    module.extra_compile_args.extend(["-w", "-Wno-misleading-indentation"])  # slow in a huge file
setup(ext_modules=modules, packages=[], script_args=["--quiet", "build_ext", "--inplace"])
"""


class BuildHook(BuildHookInterface):
    """Links the checkout for an editable install, or compiles the modules of a wheel."""

    def dependencies(self) -> list[str]:
        """Return the compiler, and the packages whose types it needs."""
        return [*self.config["compiler"], *self.metadata.core.dependencies] if IS_COMPILED else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Run before the wheel is built."""
        if version == "editable":
            self._link()
        elif IS_COMPILED:
            build_data.update(pure_python=False, infer_tag=True)
            build_data["force_include"].update(self._compile())

    def _link(self) -> None:
        link = Path(self.root, "build", "editable", "kvorum")
        if link.exists():
            return
        link.parent.mkdir(parents=True, exist_ok=True)
        if sys.platform == "win32":  # unlike a symlink, a junction needs no privileges
            subprocess.run(["cmd", "/c", "mklink", "/J", link, self.root], check=True)  # noqa: S603, S607
        else:
            link.symlink_to("../..")

    def _compile(self) -> dict[str, str]:
        """Compile a copy of the package. Map each extension module to its path in the package."""
        self._directory = TemporaryDirectory()  # it must outlive the build
        package = Path(self._directory.name, "kvorum")
        for file in self.build_config.builder.recurse_included_files():
            (package / file.relative_path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file.path, package / file.relative_path)
        sources = [f"kvorum/{name.replace('.', '/')}.py" for name in self.config["compiled"]]
        # Code that mypy wrongly considers unreachable would fail at run time.
        options = "--warn-unreachable", "--ignore-missing-imports", "--follow-imports=silent"
        command = [sys.executable, "-c", SETUP, *options, *sources]
        subprocess.run(command, cwd=package.parent, check=True)  # noqa: S603
        return {str(path): str(path.relative_to(package)) for path in package.rglob("*.so")}
