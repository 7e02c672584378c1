"""The streams that the configuration declares. A node without declarations loads none of these modules."""
