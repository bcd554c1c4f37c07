"""The old name of `python -m examples.training.evaluate`, kept for compatibility."""

from examples.training.evaluate import main

if __name__ == "__main__":
    main()
