"""The values of a license server: requests, seats, problems, limits, times. Pure."""
