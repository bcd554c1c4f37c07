"""The released name of `python -m examples.training.familiar`."""

from examples.training.familiar import main

if __name__ == "__main__":
    main()
