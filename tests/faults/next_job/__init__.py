"""Measures how soon nats.go workers get their next job after a new leader is elected."""
