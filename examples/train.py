"""The old name of `python -m examples.training.train`, kept for compatibility."""

from examples.training.train import main

if __name__ == "__main__":
    main()
