"""SigMF on disk: recordings, collections and archives."""
