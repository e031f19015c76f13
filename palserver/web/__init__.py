"""HTTP on Starlette and uvicorn: the protocol, health, metrics, limits on connections."""
