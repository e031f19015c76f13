"""Select the seats for a checkout, and plan the records to store."""
