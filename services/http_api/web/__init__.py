"""HTTP itself: connections, requests and responses, headers, events and problems."""
