"""The handlers of the API requests, and the checks and response builders that they share."""
