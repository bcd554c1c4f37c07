from heimdall.wire.time import *  # noqa: F403
