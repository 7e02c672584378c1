"""Passing role links to the router."""

from __future__ import annotations

import os
import socket

import pytest

from natsfleet.shared.role_link.fd_passing import make_rendezvous, receive_links, send_link


def test_passed_link_connects_both_sides() -> None:
    router_fd, role_fd = make_rendezvous()
    with socket.socket(fileno=router_fd) as rendezvous, send_link(role_fd, "monitor") as ours:
        (received,) = receive_links(rendezvous)
        assert received.role == "monitor"
        with socket.socket(fileno=received.fd) as theirs:
            theirs.setblocking(True)
            ours.send(b"hello")
            assert theirs.recv(5) == b"hello"
    os.close(role_fd)


def test_links_queue_until_router_starts() -> None:
    router_fd, role_fd = make_rendezvous()
    links = [send_link(role_fd, "monitor") for _ in range(3)]
    with socket.socket(fileno=router_fd) as rendezvous:
        received = receive_links(rendezvous)
        assert len(received) == 3
        assert receive_links(rendezvous) == []
    for passed in received:
        os.close(passed.fd)
    for link in links:
        link.close()
    os.close(role_fd)


def test_send_fails_on_closed_rendezvous() -> None:
    router_fd, role_fd = make_rendezvous()
    os.close(router_fd)
    with pytest.raises(OSError):
        send_link(role_fd, "monitor")
    os.close(role_fd)


def test_link_queue_is_bounded() -> None:
    router_fd, role_fd = make_rendezvous()
    links: list[socket.socket] = []
    with pytest.raises(BlockingIOError):
        for _ in range(10_000):
            links.append(send_link(role_fd, "monitor"))
    for link in links:
        link.close()
    os.close(role_fd)
    os.close(router_fd)
