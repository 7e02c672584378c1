"""Records in the journal which configuration files a change replaces, and has their hosts keep or restore them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from natsfleet.shared.client.errors import CommandError
from natsfleet.tools.command import progress
from natsfleet.tools.upgrade import config_copies
from natsfleet.tools.upgrade.deployment import Deployment, Node
from natsfleet.tools.upgrade.journal import Journal, KeptFile
from natsfleet.tools.upgrade.plan import ChangedFile


class KeptFiles:
    """The configuration files that a rollback restores."""

    def __init__(self, deployment: Deployment, nodes: Sequence[Node], journal: Journal) -> None:
        self._deployment = deployment
        self._journal = journal
        self._hosts = {deployment.host(node): node for node in nodes}

    def keep(self, changed: Mapping[Node, Iterable[ChangedFile]], *, is_new_change: bool) -> None:
        """Save the files that the nodes still use. A resumed change keeps what it has saved before."""
        outdated = self._journal.files if is_new_change else []
        kept = [] if is_new_change else list(self._journal.files)
        copies: dict[str, list[list[object]]] = {each["host"]: [] for each in outdated if each["host"] in self._hosts}
        for node, files in changed.items():
            host = self._deployment.host(node)
            for file in files:
                path = self._deployment.host_path(node, file["path"])
                is_kept = any((each["host"], each["path"]) == (host, path) for each in kept)
                # `natsfleet init` writes the files in `secrets`, and would undo a rollback of them.
                if path and not is_kept and Path(path).parent.name != "secrets":
                    kept.append(KeptFile(host=host, path=path, is_new=file["content"] is None))
                    copies.setdefault(host, []).append([path, file["content"], file["mode"]])
        for host, files_of_host in copies.items():
            paths = [each["path"] for each in outdated if each["host"] == host]
            self._call(host, f"keep({files_of_host!r}, outdated={paths!r})", "keep a copy of the configuration in use")
        self._journal.files = kept

    def restore(self, *, dry_run: bool) -> None:
        """Put back the files of the last change."""
        for file in self._journal.files:
            action = "sets aside" if file["is_new"] else "restores"
            where = f"{file['host']}:{file['path']}".removeprefix(":")
            progress(
                f"The rollback {action} {where}; your version, if there is one, gets the suffix {config_copies.REJECTED}"
            )
        if dry_run or not self._journal.files:
            return
        for host in dict.fromkeys(file["host"] for file in self._journal.files):
            files = [file for file in self._journal.files if file["host"] == host]
            changed, added = ([file["path"] for file in files if file["is_new"] == is_new] for is_new in (False, True))
            self._call(host, f"restore(changed={changed!r}, added={added!r})", "restore the configuration")
        self._journal.files = []
        self._journal.save()

    def _call(self, host: str, call: str, purpose: str) -> None:
        if host not in self._hosts:
            raise CommandError(f"cannot {purpose}: no node is on the host {host}")
        try:
            self._deployment.run_python(self._hosts[host], f"{Path(config_copies.__file__).read_text()}\n{call}\n")
        except CommandError as error:
            raise CommandError(f"cannot {purpose}: {str(error).splitlines()[-1]}") from None
