"""The Windows API through ctypes. Only `palclient.platforms` imports this."""
