"""One account's latency while another account overloads the same servers."""
