"""The client's way from input to answer: read, cut, prepare, locate, complete, review, track, write.

Each step is written once, and takes what the one before gives. So the commands, the Python functions and the gateway
cannot forget one. docs/architecture.md has the picture.
"""
