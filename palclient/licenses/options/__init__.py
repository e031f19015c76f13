"""Options files: who may use a feature, for whom seats are reserved, and who is limited."""
