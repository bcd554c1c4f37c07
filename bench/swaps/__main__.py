"""The command of `make swaps`."""

import sys

from bench.swaps.measure import main

sys.exit(main())
