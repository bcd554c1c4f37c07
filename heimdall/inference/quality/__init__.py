"""Decide on a fix's warnings, flags and refusal, and widen its ellipse. `assessment` runs every check.

The code and the meaning of each warning are defined in `heimdall.wire.warnings`. If a warning casts doubt on the
position, `hypotheses` says where else the transmitter may be.
"""
