from heimdall.wire.control import *  # noqa: F403
