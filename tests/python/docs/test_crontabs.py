"""Runs the crontab lines of the manual and of ``--help`` as cron does, which is in a shell."""

from __future__ import annotations

import re

from docpages import BLOCKS
from docshell import run_shell
from shell import LONG_TIMEOUTS, tenure_command

CRONTAB_LINE = re.compile(r"^ *(?:[\d*/,-]+ +){5}(tenure once .*)$", re.MULTILINE)
PROGRAMS = ("report", "notify", "dump")


def test_machines_that_lose_the_tick_run_no_part_of_a_line(service, tmp_path):
    texts = [block.text for block in BLOCKS] + [tenure_command("once", "--help").stdout]
    lines = [line for text in texts for line in CRONTAB_LINE.findall(text)]
    for name in PROGRAMS:
        program = tmp_path / name
        program.write_text(f"#!/bin/sh\necho {name} >>ran; echo rows\n")
        program.chmod(0o755)
    for number, line in enumerate(lines):
        # A fixed tick keeps the next one from beginning during the test.
        options = f"once job{number} --tick 2026-03-01T03:00Z {' '.join(LONG_TIMEOUTS)} --"
        command = re.sub(r"once .*? --(?= )", options, line, count=1)
        settings = f"export PATH=$PWD:$PATH TENURE_CONNECT={service.address}"
        run_shell("\n".join(["set -e", settings, command, command, command]), tmp_path)
    assert (tmp_path / "ran").read_text().split() == [*PROGRAMS, "dump"]
    assert [(tmp_path / name).read_text() for name in ("db.sql", "app.sql")] == ["rows\n"] * 2
