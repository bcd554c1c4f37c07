"""The released name of `python -m examples.training.evaluate`."""

from examples.training.evaluate import main

if __name__ == "__main__":
    main()
