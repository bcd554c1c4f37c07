"""The released name of `python -m examples.training.train`."""

from examples.training.train import main

if __name__ == "__main__":
    main()
