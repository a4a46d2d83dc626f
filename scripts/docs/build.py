"""Builds the documentation site: ``build.py OUTPUT WORKER_SHIM``.

The site works without a network and without a web server. Browsers do not start web workers from
``file://`` URLs, so its search needs ``WORKER_SHIM``, the shim of the npm package iframe-worker.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from commands import render_help
from links import broken_links
from pages import DOCS, ROOT, DeadLinkError, stage_pages

HERE = Path(__file__).resolve().parent


def unlisted_pages() -> list[str]:
    """Returns an error for each page that the site's navigation omits."""
    config = (HERE / "zensical.toml").read_text()
    return [
        f"docs/{page.relative_to(DOCS)}: not in the nav of scripts/docs/zensical.toml"
        for page in sorted(DOCS.rglob("*.md"))
        if f'"{page.relative_to(DOCS)}"' not in config
    ]


def stage_python(package: Path) -> None:
    """Copies the Python package, with the markup of its docstrings converted to Markdown."""
    sources = ROOT / "python/tenure"
    for source in [*sources.rglob("*.py"), *sources.rglob("*.pyi")]:
        text = re.sub(r":(?:attr|class|data|exc|func|meth|mod):`~?", "`", source.read_text())
        text = re.sub(r"::$", ":", text, flags=re.MULTILINE)
        text = re.sub(r"^( *)>>> (?:.+\n)+(?=\n)", r"\1```pycon\n\g<0>\1```\n", text, flags=re.M)
        copy = package / source.relative_to(sources)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(text)


def run_doxygen(output: Path) -> None:
    """Generates the C and C++ references from the headers."""
    config = f"{(HERE / 'Doxyfile').read_text()}HTML_OUTPUT = {output}\n"
    subprocess.run(["doxygen", "-"], input=config, text=True, cwd=ROOT, check=True)
    # Doxygen 1.9 links to a class's list of nested classes even if it omits the list as private.
    for page in output.glob("class*.html"):
        html = page.read_text()
        if 'name="nested-classes"' not in html:
            page.write_text(html.replace('<a href="#nested-classes">Classes</a> &#124;', ""))


def build(project: Path, worker_shim: Path) -> Path:
    """Builds the site in the empty directory ``project``, and returns the site's directory."""
    stage_pages(project / "docs")
    with (project / "docs/reference/command.md").open("a") as page:
        page.write(render_help())
    stage_python(project / "python/tenure")
    run_doxygen(project / "docs/reference/doxygen")
    shutil.copy(worker_shim, project / "docs/iframe-worker.js")
    shutil.copy(HERE / "site.css", project / "docs")
    shutil.copy(HERE / "zensical.toml", project)
    subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=project, check=True)
    return project / "site"


def main() -> str | None:
    """Returns the errors, if there are any."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("output", type=Path, help="directory to replace with the site")
    parser.add_argument("worker_shim", type=Path, help="shim/index.js of iframe-worker")
    options = parser.parse_args()
    shutil.rmtree(options.output, ignore_errors=True)
    with tempfile.TemporaryDirectory() as project:
        try:
            site = build(Path(project), options.worker_shim)
        except (DeadLinkError, subprocess.CalledProcessError) as error:
            return f"cannot build the site: {error}"
        shutil.move(site, options.output)
    if errors := unlisted_pages() + broken_links(options.output):
        return "\n".join(errors)
    print(f"Open {options.output / 'index.html'} in a browser.")
    return None


if __name__ == "__main__":
    sys.exit(main())
