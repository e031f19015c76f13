"""The use of seats over time: counted, kept for each day, and reported."""
