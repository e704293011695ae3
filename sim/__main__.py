"""Entry point for `python -m kvorum.sim`.

The code lives in runner.py because multiprocessing's spawned workers do not import a package's
`__main__`, so they could not unpickle functions defined here.
"""

import sys

from .runner import main

sys.exit(main())
