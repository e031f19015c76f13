"""Package the server as a self-contained directory that runs without Python installed."""
