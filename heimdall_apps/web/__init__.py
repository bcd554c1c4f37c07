"""What the gateway and the map share: their HTTP server, its event loop, and the access token."""
