"""The old name of `python -m examples.training.familiar`, kept for compatibility."""

from examples.training.familiar import main

if __name__ == "__main__":
    main()
