"""Handlers for client requests.

- `checkouts` grants, queues or denies a checkout; `grant_response` builds the response body.
- `shortages` decides which waits count as a shortage of seats.
- `renewals` renews leases; `ttl_extension` raises their TTL at large sites.
- `license_expiry` finds the leases to revoke because their license has expired.
- `checkins` releases seats and cancels queued checkouts.
- `usage_report` lists holders and queues.
"""
