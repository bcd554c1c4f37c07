from heimdall.wire.geo import *  # noqa: F403
