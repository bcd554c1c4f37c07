from heimdall.wire.sigmf import *  # noqa: F403
