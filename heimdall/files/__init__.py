"""Read recordings from disk: file formats, time windows and watched folders."""
