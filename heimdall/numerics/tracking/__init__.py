"""Filter a transmitter's successive fixes into a track. This runs in the client, so that workers stay stateless."""
