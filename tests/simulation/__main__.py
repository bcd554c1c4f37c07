"""Check many seeds: `python -m tests.simulation 0 500`."""

import argparse
import sys

from tests.simulation.mix import Mix
from tests.simulation.properties import violations

parser = argparse.ArgumentParser(prog="python -m tests.simulation", description="Simulate a fleet for each seed.")
parser.add_argument("first", type=int, help="the first seed")
parser.add_argument("count", type=int, help="the number of seeds")
arguments = parser.parse_args()
failed = 0
for seed in range(arguments.first, arguments.first + arguments.count):
    if found := violations(mix := Mix.draw(seed)):
        failed += 1
        print(mix, *found, sep="\n    ", flush=True)
print(f"simulation: seeds={arguments.count} failed={failed}")
sys.exit(failed > 0)
