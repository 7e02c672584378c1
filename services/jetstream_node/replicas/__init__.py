"""This node's stream replicas: opening, serving, moving and removing them."""
