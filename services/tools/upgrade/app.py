"""The command line of `deploy/rolling-upgrade`, which is also `natsfleet rolling-upgrade`."""

from __future__ import annotations

import argparse
from pathlib import Path

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.process.command_line import add_json_option, command_parser
from natsfleet.tools.arguments import parse_wait
from natsfleet.tools.command import lock_state_file, progress, run_command
from natsfleet.tools.upgrade.checks import Tolerances
from natsfleet.tools.upgrade.compose import Compose
from natsfleet.tools.upgrade.deployment import Deployment, Node
from natsfleet.tools.upgrade.journal import Journal
from natsfleet.tools.upgrade.processes import Processes
from natsfleet.tools.upgrade.rollout import Outcome, Rollout
from natsfleet.tools.upgrade.secret_change import SECRETS, SecretChange
from natsfleet.tools.upgrade.systemd import Systemd


def build_parser() -> argparse.ArgumentParser:
    parser = command_parser(
        "rolling-upgrade",
        "Changes the build, the settings or a secret of a cluster, one node at a time. Run it again to resume.",
        example="rolling-upgrade compose --to natsfleet:next --dry-run",
    )
    parser.add_argument("deployment", choices=("compose", "systemd", "processes"), help="how the nodes run")
    goal = parser.add_mutually_exclusive_group(required=True)
    goal.add_argument(
        "--to",
        metavar="BUILD",
        help="compose: an image; systemd: a virtual environment; processes: a natsfleet executable",
    )
    goal.add_argument(
        "--apply", action="store_true", help="keep the build, and apply changed settings and compose files"
    )
    goal.add_argument("--replace-secret", choices=SECRETS, help="use a new route password or system user")
    goal.add_argument("--retire-secret", choices=SECRETS, help="stop accepting the value that was replaced")
    goal.add_argument("--rollback", action="store_true", help="undo the last change, starting with a failed node")
    goal.add_argument("--finalize", action="store_true", help="allow the newest stored format; rules out a rollback")
    parser.add_argument(
        "--node",
        action="append",
        type=_parse_node,
        metavar="NODE=MONITOR_URL",
        help="once per node: [SSH_HOST:]UNIT or a pid file. Not used with compose",
    )
    parser.add_argument("--dry-run", action="store_true", help="run the checks and show the plan")
    parser.add_argument(
        "--timeout",
        type=parse_wait,
        default=600,
        metavar="DURATION",
        help="timeout of each wait for the cluster (default: %(default)ss)",
    )
    parser.add_argument(
        "--restart",
        action="store_true",
        help="with --to or --apply: restart every node, even if nothing seems to differ",
    )
    parser.add_argument(
        "--allow-change",
        action="append",
        default=[],
        metavar="NAME",
        help="make a change that was refused as a possible accident; the refusal gives its name",
    )
    parser.add_argument(
        "--allow-r2-pause", action="store_true", help="allow R2 groups to lose their quorum during a restart"
    )
    parser.add_argument(
        "--allow-memory-loss", action="store_true", help="allow R1 memory streams to lose their messages"
    )
    parser.add_argument(
        "--skip-config-check",
        action="store_true",
        help="do not run `-t` of the new build first, as when it needs variables that the running node lacks",
    )
    parser.add_argument(
        "--state",
        metavar="FILE",
        type=Path,
        default=Path("rolling-upgrade.json"),
        help="state file (default: %(default)s)",
    )
    parser.add_argument(
        "--link", metavar="PATH", default="/opt/natsfleet", help="systemd: the link to the build (default: %(default)s)"
    )
    parser.add_argument("--sudo", action="store_true", help="systemd: run commands through sudo")
    add_json_option(parser)
    return parser


def main(arguments: list[str]) -> int:
    """Run the command and return the exit code."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    if options.node and options.deployment == "compose":
        parser.error("compose takes no --node")
    if options.restart and options.to is None and not options.apply:
        parser.error("--restart goes with --apply or --to")
    return run_command(parser.prog, lambda: _run(options), as_json=options.json)


def _parse_node(text: str) -> Node:
    handle, _, url = text.rpartition("=")
    if not handle or not url.startswith(("http://", "https://")):
        raise argparse.ArgumentTypeError(f"{text!r} is not NODE=http://HOST:PORT")
    return Node(handle, url.rstrip("/"))


def _run(options: argparse.Namespace) -> Outcome:
    with lock_state_file(options.state):
        journal, nodes = Journal(options.state), options.node or []
        deployment: Deployment
        if options.deployment == "compose":
            deployment = compose = Compose()
            nodes = compose.nodes()
        elif options.deployment == "systemd":
            deployment = systemd = Systemd(options.link, sudo=options.sudo)
            systemd.check_links(nodes)
        else:
            deployment = Processes(journal.launches, journal.save)
        if not nodes or any(len(set(column)) < len(nodes) for column in zip(*nodes, strict=True)):
            raise CommandError("name each node once, with --node or the compose label natsfleet.node")
        tolerances = Tolerances(
            options.allow_r2_pause,
            options.allow_memory_loss,
            options.skip_config_check,
            frozenset(options.allow_change),
        )
        rollout = Rollout(deployment, nodes, journal, tolerances, timeout_s=options.timeout)
        try:
            return _reach_goal(options, rollout, deployment, journal)
        except (CommandError, OSError) as error:
            raise CommandError(f"{error}\n{rollout.describe_stopped_node()}".strip()) from None
        except KeyboardInterrupt:
            if journal.replacing:
                progress(f"{journal.replacing} was being replaced, and may be down.")
            raise


def _reach_goal(options: argparse.Namespace, rollout: Rollout, deployment: Deployment, journal: Journal) -> Outcome:
    if options.finalize:
        return rollout.finalize(dry_run=options.dry_run)
    if name := options.replace_secret or options.retire_secret or (options.rollback and journal.secret):
        secret = SecretChange(name, rollout, deployment, journal)
        if options.retire_secret:
            return secret.retire(dry_run=options.dry_run)
        return (secret.roll_back if options.rollback else secret.replace)(dry_run=options.dry_run)
    if options.rollback:
        return rollout.roll_back(dry_run=options.dry_run)
    return rollout.change(options.to, restarts=options.restart, dry_run=options.dry_run)
