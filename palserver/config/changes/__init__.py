"""Compare two configurations, and assess the impact on seats and clients."""
