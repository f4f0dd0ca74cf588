#!/usr/bin/env python3
"""Builds the `dist` binary with profile-guided optimisation, as target/pgo/flotilla, and prints that path.

    instrument   builds a binary that counts its branches and calls
    train        runs train.py with that binary
    merge        merges the counts into one profile
    build        builds the binary with that profile

Without a step it runs all four and reuses what is up to date, so repeat the command to resume. Give each step the same
features. RUSTFLAGS applies to both builds; `rustflags` in cargo's configuration does not. Needs Linux, nm, and an
llvm-profdata of rustc's LLVM release.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

STEPS = ("instrument", "train", "merge", "build")
ROOT = Path(__file__).resolve().parents[2]
TRAINING = ROOT / "deploy/pgo/train.py"
FOLDER = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve() / "pgo"
INSTRUMENTED, RAW_PROFILES, PROFILE = FOLDER / "instrumented/flotilla", FOLDER / "raw", FOLDER / "merged.profdata"
OPTIMISED = FOLDER / "flotilla"

# LLVM instruments each crate before link-time optimisation, so the instrumented build can skip that serial phase. These
# must be flags: cargo hashes a profile's settings into every symbol name, but not RUSTFLAGS.
WITHOUT_LTO = ["-Clto=off", "-Clinker-plugin-lto=no", "-Cembed-bitcode=no"]
# LLVM's warning about a function that differs from the trained one.
MISMATCH = re.compile(r"hash mismatch.* up to (\d+) count discarded")
DISCARDED_SHARE_MAX = 0.001
# A function of the crate flotilla, in the legacy mangling or in v0.
OWN_SYMBOL = re.compile(r"_ZN8flotilla\S*17h[0-9a-f]{16}E|_R[A-Za-z]*Cs[0-9A-Za-z]+_8flotilla\w+")

Record = dict[str, str]


class Pipeline:
    """The steps. Each ends by recording its inputs, so an interrupted or outdated step never passes for a finished one."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.compiler = dict(re.findall(r"^(.+?): (.+)$", output_of("rustc", "-vV"), re.MULTILINE))
        features = sorted(set(re.findall(r"[^,\s]+", ",".join(options.features))))
        self.feature_flags = ["--no-default-features"] * options.no_default_features
        self.feature_flags += [f"--features={feature}" for feature in features]
        encoded = os.environ.get("CARGO_ENCODED_RUSTFLAGS")
        self.rustflags = encoded.split("\x1f") if encoded else os.environ.get("RUSTFLAGS", "").split()
        # With --target, cargo keeps RUSTFLAGS from build scripts and macros, and both builds share those.
        self.cargo_binary = FOLDER / "cargo" / self.compiler["host"] / "dist/flotilla"
        self.profdata = find_profdata(self.compiler)

    def instrument(self) -> None:
        check_tools(self.profdata)
        start_s = time.time()
        # A process without LLVM_PROFILE_FILE writes to this folder, which no step reads.
        self.run_cargo([f"-Cprofile-generate={FOLDER / 'ignored'}", *WITHOUT_LTO])
        remove_record("instrument")
        INSTRUMENTED.parent.mkdir(exist_ok=True)
        shutil.copy(self.cargo_binary, INSTRUMENTED)
        # Cargo may have compiled the earlier version of a file that was edited meanwhile.
        sources = {
            name: digest(ROOT / name) if (ROOT / name).stat().st_mtime < start_s else "edited"
            for name in self.source_names()
        }
        write_record("instrument", self.settings() | sources | {"binary": digest(INSTRUMENTED)})

    def train(self) -> None:
        inputs = {"binary": read_record("instrument")["binary"], "scale": str(self.options.scale)}
        inputs |= {str(path.relative_to(ROOT)): digest(path) for path in TRAINING.parent.rglob("*.py")}
        del inputs["deploy/pgo/build.py"]
        if not self.options.steps and record_path("train").exists() and read_record("train") == inputs:
            print("the training is up to date", file=sys.stderr)
            return
        remove_record("train")
        shutil.rmtree(RAW_PROFILES, ignore_errors=True)
        flags = [f"--profiles={RAW_PROFILES}", f"--scale={self.options.scale}"]
        flags += ["--allow-missing"] * self.options.no_default_features
        subprocess.run([sys.executable, TRAINING, INSTRUMENTED, *flags], stdout=sys.stderr, check=True)
        write_record("train", inputs)

    def merge(self) -> None:
        instrumented = read_record("instrument")
        if read_record("train")["binary"] != instrumented["binary"]:
            sys.exit("the training ran another instrumented binary: run the step train")
        remove_record("merge")
        # One thread and a fixed order give the same bytes each time, so a repeated merge compiles nothing again.
        output_of(self.profdata, "merge", "--num-threads=1", "-o", PROFILE, *sorted(RAW_PROFILES.glob("*.profraw")))
        if not self.total_count():
            sys.exit(f"the profiles in {RAW_PROFILES} have no counts: run the step train")
        write_record("merge", instrumented)

    def build(self) -> None:
        OPTIMISED.unlink(missing_ok=True)
        self.check_inputs(read_record("merge"))
        # Cargo compares flags and file times, but never contents. So each profile gets a name of its own.
        profile = FOLDER / f"{digest(PROFILE)[:16]}.profdata"
        if not profile.exists():
            shutil.copy(PROFILE, profile.with_suffix(".partial"))
            profile.with_suffix(".partial").rename(profile)
        messages = self.run_cargo([f"-Cprofile-use={profile}"])
        self.check_symbol_names()
        self.check_mismatches(messages)
        shutil.copy(self.cargo_binary, OPTIMISED)
        print(OPTIMISED)

    def run_cargo(self, rustflags: list[str]) -> str:
        """Returns cargo's messages. Those include the warnings of crates that an earlier run has compiled."""
        command = ["cargo", "build", "--locked", "--package=flotilla", "--profile=dist", "--color=never"]
        command += [f"--target={self.compiler['host']}", f"--target-dir={FOLDER / 'cargo'}", *self.feature_flags]
        environment = os.environ | {"CARGO_ENCODED_RUSTFLAGS": "\x1f".join([*self.rustflags, *rustflags])}
        lines = []
        with subprocess.Popen(command, cwd=ROOT, env=environment, stderr=subprocess.PIPE, text=True) as cargo:
            for line in cargo.stderr or []:
                sys.stderr.write(line)
                lines.append(line)
        if cargo.returncode != 0:
            raise subprocess.CalledProcessError(cargo.returncode, command)
        return "".join(lines)

    def settings(self) -> Record:
        """What changes the symbol names or the code of all crates. A profile is useless with other settings."""
        overrides = sorted(f"{name}={value}" for name, value in os.environ.items() if name.startswith("CARGO_PROFILE_"))
        return {
            "compiler": json.dumps(self.compiler),
            "features": " ".join(self.feature_flags),
            "RUSTFLAGS": " ".join(self.rustflags),
            "CARGO_PROFILE_*": " ".join(overrides),
        }

    def source_names(self) -> list[str]:
        """The workspace's files from which cargo has built the binary."""
        words = re.findall(r"(?:\\ |\S)+", self.cargo_binary.with_suffix(".d").read_text())
        paths = {Path(word.replace("\\ ", " ")).resolve() for word in words if word.endswith(".rs")}
        paths = {path for path in paths if path.is_relative_to(ROOT) and not path.is_relative_to(FOLDER)}
        paths |= {folder / "Cargo.toml" for path in paths for folder in path.parents if folder.is_relative_to(ROOT)}
        return sorted(str(path.relative_to(ROOT)) for path in paths | {ROOT / "Cargo.lock"} if path.exists())

    def check_inputs(self, trained: Record) -> None:
        """Finds an outdated profile before the long build."""
        settings = self.settings()
        for name, value in settings.items():
            if trained[name] != value:
                sys.exit(f"the profile was trained with {name} {trained[name]!r}, not {value!r}: run all steps")
        sources = sorted(trained.keys() - settings.keys() - {"binary"})
        changed = [name for name in sources if digest(ROOT / name) != trained[name]]
        if changed and not self.options.allow_changed_sources:
            sys.exit(f"the profile is outdated; run all steps. Changed since the step instrument: {', '.join(changed)}")

    def check_symbol_names(self) -> None:
        """LLVM silently ignores the counts of a renamed function. The last crate's names depend on all other crates'."""
        built = set(OWN_SYMBOL.findall(output_of("nm", self.cargo_binary)))
        trained = set(OWN_SYMBOL.findall(output_of(self.profdata, "show", "--function=8flotilla", PROFILE)))
        if 2 * len(built & trained) <= len(built):
            found = f"{len(built & trained)} of {len(built)}"
            sys.exit(f"the profile names only {found} symbols of the crate flotilla: run all steps")

    def check_mismatches(self, messages: str) -> None:
        """Covers the code that the workspace's crates compile, because cargo hides the warnings of all others."""
        discarded = [int(count) for count in MISMATCH.findall(messages)]
        share = sum(discarded) / self.total_count()
        summary = f"functions that do not match the profile: {len(discarded)}, with {share:.2%} of the counts"
        if share > DISCARDED_SHARE_MAX:
            sys.exit(f"{summary}; run all steps")
        print(summary, file=sys.stderr)

    def total_count(self) -> int:
        summary = output_of(self.profdata, "show", "--detailed-summary", PROFILE)
        return int(re.findall(r"^Total count: (\d+)", summary, re.MULTILINE)[0])


def find_profdata(compiler: dict[str, str]) -> str:
    """The format of raw profiles changes between LLVM's major versions."""
    version = compiler["LLVM version"]
    major = version.partition(".")[0]
    component = f"{output_of('rustc', '--print=sysroot').strip()}/lib/rustlib/{compiler['host']}/bin"
    rejected = ""
    for folder in (component, *os.get_exec_path()):
        for name in ("llvm-profdata", f"llvm-profdata-{major}"):
            if path := shutil.which(name, path=folder):
                done = subprocess.run([path, "merge", "--version"], capture_output=True, text=True, check=False)
                if f"LLVM version {major}." in done.stdout:
                    return os.path.abspath(path)
                rejected += f"{path} has another version\n"
    sys.exit(
        f"{rejected}rustc needs the llvm-profdata of LLVM {major}: run `rustup component add llvm-tools`, "
        f"or install conda-forge's llvm-tools={version} and add it to PATH"
    )


def check_tools(profdata: str) -> None:
    """Tries all tools on an empty program. Some distributions' rustc lacks the profiler's runtime."""
    with tempfile.TemporaryDirectory(dir=FOLDER) as name:
        source, program, raw, merged = (Path(name, file) for file in ("empty.rs", "empty", "raw", "merged"))
        source.write_text("fn main() {}")
        output_of("rustc", "-Cprofile-generate", "-o", program, source)
        subprocess.run([program], env={"LLVM_PROFILE_FILE": str(raw)}, check=True)
        output_of(profdata, "merge", "-o", merged, raw)
        output_of("nm", program)


def output_of(*command: str | Path) -> str:
    """Runs in the workspace, where rustup chooses the pinned compiler."""
    return subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest() if path.exists() else "absent"


def record_path(step: str) -> Path:
    return FOLDER / f"{step}.json"


def read_record(step: str) -> Record:
    if not record_path(step).exists():
        sys.exit(f"the step {step} has not finished: run it first")
    record: Record = json.loads(record_path(step).read_text())
    return record


def write_record(step: str, record: Record) -> None:
    record_path(step).write_text(json.dumps(record, indent=1))


def remove_record(step: str) -> None:
    record_path(step).unlink(missing_ok=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("steps", nargs="*", metavar="STEP")
    parser.add_argument("--features", action="append", default=[], help="for cargo")
    parser.add_argument("--no-default-features", action="store_true", help="for cargo; trains only what the binary has")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the training's length; default 1")
    parser.add_argument(
        "--allow-changed-sources", action="store_true", help="build with an earlier profile, if it still fits the code"
    )
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"there is no step {unknown.pop()}")
    if options.scale <= 0:
        parser.error("--scale must be positive")
    FOLDER.mkdir(parents=True, exist_ok=True)
    try:
        pipeline = Pipeline(options)
        for step in sorted(set(options.steps or STEPS), key=STEPS.index):
            print(f"=== {step}", file=sys.stderr)
            getattr(pipeline, step)()
    except subprocess.CalledProcessError as error:
        sys.exit(f"`{' '.join(map(str, error.cmd))}` failed with exit code {error.returncode}")


if __name__ == "__main__":
    main()
