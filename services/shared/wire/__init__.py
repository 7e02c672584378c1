"""Protocol constants and formats: error strings, close reasons, internal subjects, JSON and times."""
