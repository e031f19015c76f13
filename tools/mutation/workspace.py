"""The copy of the repository in which mutants are tested, and the sandbox around it."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COPY = ROOT / "build" / "mutants"
TRACE_FILE = Path("trace.json")
VENV = ROOT / ".venv"
PYTHON = VENV / "bin" / "python"
PACKAGES = ("palclient", "palserver", "fakeserver")
COPIED_DIRECTORIES = (*PACKAGES, "tests", "benchmarks", "tools", "docs", "examples")
COPIED_FILES = ("pyproject.toml", "pytest_palclient.py", "LICENSE", "README.md")
CACHE_DIRECTORIES = {"__pycache__", ".hypothesis"}

# pytest, Python and bubblewrap never use these codes, so their errors cannot count as kills.
KILLED_EXIT_CODE = 90
TIMEOUT_EXIT_CODE = 91

SYSTEM_PATHS = """
    /usr /bin /lib /lib64 /etc/alternatives /etc/group /etc/hosts /etc/ld.so.cache /etc/localtime
    /etc/machine-id /etc/nsswitch.conf /etc/passwd /etc/ssl/certs
""".split()


def list_files(directory):
    """Yield the files in a directory tree, except for caches."""
    for parent, subdirectories, names in os.walk(directory):
        subdirectories[:] = set(subdirectories) - CACHE_DIRECTORIES
        yield from (Path(parent, name) for name in names)


def find_sandbox_command():
    """Return the bubblewrap command prefix, or an empty list if bubblewrap does not work here.

    The sandbox can write only to the copy and a private /tmp. Of the other files, it sees only
    Python and the system's software. It has its own processes and loopback network.
    """
    if not shutil.which("bwrap"):
        return []
    python_prefix = PYTHON.resolve().parents[1]
    command = ["bwrap", "--die-with-parent", "--unshare-pid", "--unshare-net"]
    command += ["--dev", "/dev", "--proc", "/proc"]
    command += ["--perms", "1777", "--tmpfs", "/tmp", "--unsetenv", "TMPDIR"]  # noqa: S108
    for path in (*SYSTEM_PATHS, python_prefix, VENV):
        command += ["--ro-bind-try", path, path]
    command += ["--bind", COPY, COPY, "--remount-ro", "/"]
    probe = subprocess.run([*command, PYTHON, "-c", ""], check=False)
    return command if probe.returncode == 0 else []


class Workspace:
    """Runs pytest on a snapshot of the repository, so that the original can still be edited."""

    def __init__(self):
        paths = [ROOT / name for name in COPIED_FILES]
        paths += [path for name in COPIED_DIRECTORIES for path in list_files(ROOT / name)]
        self.snapshot = {path.relative_to(ROOT).as_posix(): path.read_bytes() for path in paths}
        COPY.mkdir(parents=True, exist_ok=True)
        self.sandbox_command = find_sandbox_command()

    def reset(self, overrides):
        """Make the copy equal to the snapshot plus ``overrides``, which maps paths to bytes.

        This also undoes any damage by the previous mutant. Unchanged files keep their bytecode.
        """
        pending = {COPY / name: content for name, content in (self.snapshot | overrides).items()}
        for path in list_files(COPY):
            if path in pending and path.is_file() and path.read_bytes() == pending[path]:
                del pending[path]
            else:
                path.unlink()
        for path, content in pending.items():
            # Python would not notice an edit that keeps the size and happens in the same second.
            for bytecode in path.parent.glob(f"__pycache__/{path.stem}.*"):
                bytecode.unlink()
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)

    def run_pytest(self, arguments, timeout_s=None):
        """Run pytest in the copy, kill leftover child processes, and return (exit code, output)."""
        command = [*self.sandbox_command, PYTHON, "-m", "pytest", "-q", "--tb=line"]
        command += ["-p", "no:xdist", "-p", "no:cacheprovider", "-p", "tools.mutation.plugin"]
        # Assertion rewriting is slow for plugins, whose bytecode the sandbox cannot cache.
        command += ["--assert=plain", "-m", "not slow and not long", *arguments]
        with (
            tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as temp_dir,
            tempfile.TemporaryFile("w+", errors="replace") as output,
        ):
            environment = os.environ | {"PYTHONPATH": str(COPY), "TMPDIR": temp_dir}
            for name in ("PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX"):
                environment.pop(name, None)
            process = subprocess.Popen(
                command,
                cwd=COPY,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            try:
                exit_code = process.wait(timeout_s)
            except subprocess.TimeoutExpired:
                exit_code = TIMEOUT_EXIT_CODE
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
            output.seek(0)
            return exit_code, output.read()
