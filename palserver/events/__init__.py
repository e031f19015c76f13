"""The audit log of checkouts, check-ins, borrowing, denials and admin actions, with causes."""
