"""Reading the git commit from checkouts and worktrees."""

from pathlib import Path

from natsfleet.shared.files.git_commit import read_git_commit

COMMIT = "0123456789abcdef0123456789abcdef01234567"


def test_branch_ref(tmp_path: Path) -> None:
    (tmp_path / ".git/refs/heads").mkdir(parents=True)
    (tmp_path / ".git/HEAD").write_text("ref: refs/heads/main\n")
    (tmp_path / ".git/refs/heads/main").write_text(COMMIT + "\n")
    assert read_git_commit(str(tmp_path)) == "0123456"


def test_packed_ref(tmp_path: Path) -> None:
    (tmp_path / ".git").mkdir()
    (tmp_path / ".git/HEAD").write_text("ref: refs/heads/main\n")
    (tmp_path / ".git/packed-refs").write_text(f"# pack-refs\n{'f' * 40} refs/heads/x\n{COMMIT} refs/heads/main\n")
    assert read_git_commit(str(tmp_path)) == "0123456"


def test_linked_worktree(tmp_path: Path) -> None:
    (tmp_path / "git/worktrees/w").mkdir(parents=True)
    (tmp_path / "git/refs/heads").mkdir(parents=True)
    (tmp_path / "w").mkdir()
    (tmp_path / "w/.git").write_text(f"gitdir: {tmp_path}/git/worktrees/w\n")
    (tmp_path / "git/worktrees/w/HEAD").write_text("ref: refs/heads/main\n")
    (tmp_path / "git/worktrees/w/commondir").write_text("../..\n")
    (tmp_path / "git/refs/heads/main").write_text(COMMIT)
    assert read_git_commit(str(tmp_path / "w")) == "0123456"


def test_no_commit_outside_checkout(tmp_path: Path) -> None:
    assert read_git_commit(str(tmp_path)) == ""
