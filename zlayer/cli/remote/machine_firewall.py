"""The start of `zlayer machine add`: finds a closed firewall before the installation, and offers to open it."""

from collections.abc import Sequence

import click

from zlayer.cli.confirm import is_script
from zlayer.cli.output import printable
from zlayer.cli.remote.machine_firewall_core import FirewallPlan, plan_firewall, write_remote_command
from zlayer.cli.remote.machine_setup import MachineSetup
from zlayer.errors import HostError

QUESTION = "Run them on the machine now?"


def check_firewall(setup: MachineSetup, ports: Sequence[int], *, starts_cluster: bool) -> None:
    """Name all commands that open the machine's firewall for containers and visitors, and run them after a yes.

    `starts_cluster`: install.sh will start the node, which it refuses while containers are blocked. Raises HostError
    in that case, and ProcessFailedError if a command fails.
    """
    plan = plan_firewall(setup.read_firewall(), ports)
    if not plan.commands:
        return
    is_asked = not is_script()
    if is_asked and _agrees(setup, plan):
        setup.change_firewall(plan.commands)
        click.echo(f"{setup.host}  its firewall is changed")
        plan = plan_firewall(setup.read_firewall(), ports)
        if not plan.commands:
            return
        is_asked = False  # the remaining problems were not shown
    fix = write_remote_command("; ".join(plan.commands), setup.login, has_sudo=setup.machine.root == "sudo")
    text = "; ".join((*plan.problems, *plan.remarks))
    if plan.blocks_containers and starts_cluster:
        raise HostError("containers cannot run behind this firewall", where=setup.host, why=text, fix=fix)
    if not is_asked:
        click.echo(printable(f"warning: {text}. Try: {fix}"), err=True)


def _agrees(setup: MachineSetup, plan: FirewallPlan) -> bool:
    lines = [f"{setup.host}  {problem}" for problem in plan.problems]
    lines += ["These commands change that:", *(f"  {command}" for command in plan.commands)]
    lines += [f"warning: {remark}" for remark in plan.remarks]
    click.echo("\n".join(map(printable, lines)))
    return click.confirm(QUESTION, prompt_suffix=" ")
