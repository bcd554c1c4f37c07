"""The client's processing steps: read, cut, prepare, locate, complete, review, track and write.

Each step has its own module. `pipeline` fixes the order of the steps just before and after locating, and is shared by
the commands, the Python API and the gateway's file uploads. Each caller adds the reading, cutting, tracking and writing
that it needs. docs/architecture.md has a diagram.
"""
