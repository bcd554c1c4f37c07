"""Install the fault injection hooks. Python imports this module at startup if it is on PYTHONPATH."""

import os

from tests.chaos.injection import install

install(os.environ)
