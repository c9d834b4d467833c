"""`zlayer convert`: its output, its remarks, and the files that it refuses."""

import os
import stat
import subprocess
import sys
from pathlib import Path

COMPOSE = "services:\n  web:\n    image: nginx:1.27\n    platform: linux/amd64\n    environment: {TONE: $TONE}\n"


def convert(folder: Path, *argv: str, stdin: str = "", **env: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "zlayer", "convert", *argv],
        capture_output=True,
        text=True,
        timeout=20,
        input=stdin,
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(Path(__file__).parents[3]), **env},
    )


def test_the_result_goes_to_the_file_and_remarks_to_stderr(tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    done = convert(tmp_path, "compose.yaml", "-o", "shop.yaml", TONE="loud", COMPOSE_PROJECT_NAME="shop")
    assert (done.returncode, done.stdout) == (0, ""), done
    assert done.stderr.startswith("compose.yaml:4: services.web.platform: ")
    output = tmp_path / "shop.yaml"
    assert output.read_text().startswith("version: v1\ndeployment: shop\n")
    assert "TONE: loud" in output.read_text()
    assert stat.S_IMODE(output.stat().st_mode) == 0o600  # the file may contain passwords
    again = convert(tmp_path, "compose.yaml", "-o", "shop.yaml")
    assert (again.returncode, "exists already" in again.stderr) == (1, True), again


def test_the_command_works_in_a_pipe(tmp_path: Path) -> None:
    done = convert(tmp_path, "-", stdin=COMPOSE)
    assert (done.returncode, "image: {name: nginx:1.27}" in done.stdout) == (0, True), done


def test_invalid_yaml_is_reported_with_its_line(tmp_path: Path) -> None:
    done = convert(tmp_path, "-", stdin="services:\n  web:\n    image:nginx\n    tty: true\n")
    assert (done.returncode, done.stdout, "stdin:3:5" in done.stderr) == (1, "", True), done
    assert "Traceback" not in done.stderr


def test_without_arguments_it_reads_the_files_of_docker_compose(tmp_path: Path) -> None:
    (tmp_path / "docker-compose.yml").write_text(COMPOSE)
    (tmp_path / "docker-compose.override.yml").write_text("services: {web: {image: 'nginx:1.28'}}\n")
    done = convert(tmp_path, TONE="loud")
    assert (done.returncode, "image: {name: nginx:1.28}" in done.stdout) == (0, True), done
    empty = convert(tmp_path, "-o", "shop.yaml", "compose.yaml")
    assert (empty.returncode, "does not exist" in empty.stderr) == (2, True), empty


def test_the_steps_before_the_first_deploy_are_listed(tmp_path: Path) -> None:
    text = "services:\n  web: {build: ., privileged: true, environment: ['KEY=$KEY'], secrets: [a]}\n"
    (tmp_path / "compose.yaml").write_text(f"name: shop\n{text}secrets: {{a: {{file: a.txt}}}}\n")
    done = convert(tmp_path, "-o", "shop.yaml", ZLAYER_CONFIG_DIR=str(tmp_path), PATH=str(tmp_path))
    assert done.stderr.endswith(f"""\
shop.yaml: valid; first:
  # in /etc/zlayer/config.yaml, and then: systemctl reload zlayer
      allow_privileged: true
  # in /etc/zlayer/workload.env, with their values:
      KEY=
  # in the project's folder on the machine that has docker:
  docker compose build web
  docker save shop-web | ssh root@SERVER zlayer push -
  zlayer secret set shop-a --from-file {tmp_path}/a.txt --grant shop
  zlayer deploy shop.yaml
"""), done.stderr
    (tmp_path / "config.yaml").write_text("allow_privileged: true\n")
    assert "allow_privileged" not in convert(tmp_path, ZLAYER_CONFIG_DIR=str(tmp_path)).stderr
