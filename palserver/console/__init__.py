"""The web console for administrators, rendered on the server with no external assets."""
